//! How long a machine takes to join, and how long nothing can be written through the API when the
//! store's leader is lost.

use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use keelson_harness::{
    Api, Background, Cluster, Fleet, Result, eventually, on_a_machine_of_its_own, program, run,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::table::Table;

/// Stores that lose their leaders side by side, where most of the time is waiting.
const LANES: u64 = 5;

pub fn join(table: &mut Table) -> Result<()> {
    let fleet = Fleet::new()?;
    let mut machines = vec![fleet.machine("first")?];
    machines[0].up()?;
    for role in ["worker", "server"] {
        let (command, mut times) = (machines[0].invitation(role)?, Vec::new());
        for number in 0..4 {
            let machine = fleet.machine(&format!("{role}-{number}"))?;
            let started = Instant::now();
            machine.start(&command)?;
            times.push(started.elapsed());
            machines.push(machine);
        }
        table.add(format!("`join` to a Ready node, a {role}"), summary(times));
    }
    Ok(())
}

pub fn summary(mut times: Vec<Duration>) -> String {
    times.sort();
    let [median, worst] =
        [times.len() / 2, times.len() - 1].map(|index| times[index].as_secs_f64());
    format!("p50 {median:.2} s, worst of {} {worst:.2} s", times.len())
}

/// The same API server on three members of each store, with its default settings: ten losses for
/// each of `seconds`, 50 at most.
pub fn failover(
    cluster: &Cluster,
    fate: &str,
    signal: Signal,
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    for (name, store) in [
        ("raftstore", program("raftstore")?),
        ("etcd", "etcd".into()),
    ] {
        let lanes = if name == "raftstore" && signal == Signal::SIGKILL {
            1
        } else {
            LANES.min(seconds.max(1))
        };
        let (losses, (sender, times)) = (10 * seconds.clamp(1, 5) / lanes, mpsc::channel());
        std::thread::scope(|scope| {
            let lane = || {
                on_a_machine_of_its_own(|| lose_leaders(cluster, &store, signal, losses, &sender))
            };
            let threads: Vec<_> = (0..lanes).map(|_| scope.spawn(lane)).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(|_| "it panicked")?)
        })?;
        table.add(
            format!("leader {fate} to the next write through the API, on {name}"),
            summary(times.try_iter().collect()),
        );
    }
    Ok(())
}

/// `cluster` only lends its certificates.
fn lose_leaders(
    cluster: &Cluster,
    store: &Path,
    signal: Signal,
    losses: u64,
    times: &mpsc::Sender<Duration>,
) -> Result<()> {
    let data = tempfile::tempdir_in("/tmp")?;
    let start = |program: &Path, flags: String| {
        Background::start(program, &flags.split_whitespace().collect::<Vec<_>>())
    };
    let [clients, peers] = [2379, 2479]
        .map(|first| [0, 1, 2].map(|number| format!("http://127.0.0.1:{}", first + number)));
    let member = |number: usize| {
        let (data, client, peer, [a, b, c]) = (
            data.path().display(),
            &clients[number],
            &peers[number],
            &peers,
        );
        let flags = format!(
            "--name=m{number} --data-dir={data}/{number} --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=m0={a},m1={b},m2={c}"
        );
        start(store, flags)
    };
    let mut members = [member(0)?, member(1)?, member(2)?];
    let (endpoints, pki) = (
        clients.join(","),
        cluster.configuration().join("pki").display().to_string(),
    );
    let flags = format!(
        "--etcd-servers={endpoints} --bind-address=127.0.0.1 --client-ca-file={pki}/ca.crt --tls-cert-file={pki}/apiserver.crt \
         --tls-private-key-file={pki}/apiserver.key"
    );
    let _server = start(&program("apiserver")?, flags)?;
    let api = cluster
        .kubectl()?
        .api
        .at("127.0.0.1:6443", Duration::from_secs(15));
    for _ in 0..losses {
        let leader = eventually("all members follow one", || {
            write(&api)?;
            let status = run(
                program("keelson")?,
                &["store", "status", "--endpoints", &endpoints],
                None,
            )?
            .stdout;
            let leader = status
                .lines()
                .skip(1)
                .position(|line| line.contains(" leader "));
            leader
                .filter(|_| {
                    status.matches(" follower ").count() == 2 && !status.contains("no leader")
                })
                .ok_or(status.into())
        })?;
        let pid = Pid::from_raw(members[leader].pid().try_into()?);
        kill(pid, signal)?;
        times.send(until_written(&api)?)?;
        if signal == Signal::SIGSTOP {
            kill(pid, Signal::SIGCONT)?;
        } else {
            members[leader] = member(leader)?;
        }
    }
    Ok(())
}

fn write(api: &Api) -> Result<()> {
    api.call(
        "POST",
        "/api/v1/namespaces/default/configmaps",
        Some(&json!({ "metadata": { "generateName": "w-" } })),
    )
    .map(drop)
}

/// Writes begin without waiting for each other: a store may keep an early one until it gives up.
fn until_written(api: &Api) -> Result<Duration> {
    let (lost, (sender, written)) = (Instant::now(), mpsc::channel());
    while lost.elapsed() < Duration::from_secs(30) {
        let (api, sender) = (api.clone(), sender.clone());
        std::thread::spawn(move || write(&api).map(|()| sender.send(lost.elapsed())));
        if let Ok(time) = written.recv_timeout(Duration::from_millis(100).max(lost.elapsed() / 20))
        {
            return Ok(time);
        }
    }
    Err("nothing was written for half a minute".into())
}
