//! An upgrade and a change of settings are each interrupted ten times, under writes and traffic.
//! `SEED` chooses how and when.

use std::net::SocketAddr;
use std::time::Duration;

use keelson_harness::{Attempt, Background, Fleet, Load, Machine, Result, eventually_within};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::{Release, own_keelson, pod_limits, set_up, write};
use crate::scenarios::machines::{create, deployment, load_image, until};
use crate::scenarios::operations::path;
use crate::scenarios::servers::writers::Writers;

const SERVERS: usize = 3;
/// The machine with the pod, which keeps its power.
const LAST: usize = 4;
const NODE_PORT: u16 = 30080;
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillJob,
    KillSupervisor,
    KillCoordinators,
    CutPowerOfAServer,
    CutPower,
}

pub fn story(fleet: &Fleet, machines: &mut [Machine; 5]) -> Result<()> {
    let seed = std::env::var("SEED").map_or(Ok(89), |seed| seed.parse())?;
    let mut random = StdRng::seed_from_u64(seed);
    set_up(&machines[0], "up")?;
    for (index, machine) in machines.iter().enumerate().skip(1) {
        set_up(
            machine,
            &machines[0].invitation(if index < SERVERS { "server" } else { "worker" })?,
        )?;
    }
    let release = Release::new()?;
    let package = release.pack(None)?;
    write(
        &machines[0],
        "settings/config.yaml",
        "nodeagent: {max-pods: 50}\napiserver: {anonymous-auth: false}",
    )?;
    let (writers, load) = start_clients(fleet, machines)?;

    for words in [
        format!("upgrade --cluster {package}"),
        format!("config apply {}", path(&machines[0], "settings")),
    ] {
        until(5, " healthy", || {
            machines[0].keelson("status", &["--cluster"])
        })?;
        let line = own_keelson(&machines[0], &words);
        let outcomes = machines.each_ref().map(last_outcome);
        // The command itself is killed as soon as it has begun the rollout.
        machines[0]
            .within(|| Background::start("sh", &["-c", &format!("exec {line}")]))?
            .until("carry this out")?;
        for (index, before) in outcomes.iter().enumerate() {
            eventually_within(TIMEOUT, "the machine has its turn", || {
                let has_job =
                    std::fs::exists(path(&machines[index], "var/lib/keelson/fleet/apply"))?;
                if has_job || last_outcome(&machines[index]) != *before {
                    Ok(())
                } else {
                    Err("it has not".into())
                }
            })?;
            (0..2).try_for_each(|_| interrupt(fleet, machines, index, &mut random))?;
        }
        eventually_within(TIMEOUT, "the rollout ends", || {
            match machines[0].keelson("status", &["--cluster"])? {
                status if status.contains("The ") => Err(status.into()),
                _ => Ok(()),
            }
        })?;
    }

    writers.go_on(&[0, 1, 2])?;
    for server in &machines[..SERVERS] {
        println!(
            "{} has all {} writes",
            server.name,
            writers.none_is_lost(|words| server.kubectl(words))?
        );
    }
    for machine in machines.iter() {
        assert!(release.runs_on(machine)?, "{}", machine.name);
    }
    until(5, "=50", || pod_limits(&machines[0]))?;
    let counts = load.finish()?;
    println!("{counts:?}");
    assert!(counts.failures.is_empty(), "{counts:?}");
    Ok(())
}

fn start_clients(fleet: &Fleet, machines: &[Machine; 5]) -> Result<(Writers, Load)> {
    load_image(&machines[LAST])?;
    let mut web = deployment(1);
    web["spec"]["template"]["spec"]["nodeName"] = machines[LAST].name.as_str().into();
    create(&machines[0], &web)?;
    machines[0].kubectl(&format!(
        "create service nodeport web --tcp=80 --node-port={NODE_PORT}"
    ))?;
    let servers = Vec::from_iter(
        machines[..SERVERS]
            .iter()
            .map(|server| format!("{}:6443", server.address)),
    );
    let target = SocketAddr::new(machines[LAST].address.parse()?, NODE_PORT);
    fleet.on_the_wire(|| {
        Ok((
            Writers::start(&machines[0].cluster.kubectl()?.api, &servers),
            Load::start(&[target], Attempt::Request)?,
        ))
    })
}

fn last_outcome(machine: &Machine) -> Option<String> {
    std::fs::read_to_string(path(machine, "var/lib/keelson/fleet/outcome.json")).ok()
}

fn interrupt(
    fleet: &Fleet,
    machines: &mut [Machine; 5],
    changing: usize,
    random: &mut StdRng,
) -> Result<()> {
    use Fault::*;
    let faults = [
        KillJob,
        KillSupervisor,
        KillCoordinators,
        CutPowerOfAServer,
        CutPower,
        CutPower,
    ];
    let fault = *faults[..if changing == LAST { 4 } else { 6 }]
        .choose(random)
        .expect("there are faults");
    let victim = if matches!(fault, CutPowerOfAServer) {
        random.random_range(0..SERVERS)
    } else {
        changing
    };
    // This waits for nothing: it chooses the moment of the fault.
    std::thread::sleep(Duration::from_millis(random.random_range(0..6000)));
    println!(
        "{fault:?} on {}, in the turn of {}",
        machines[victim].name, machines[changing].name
    );
    match fault {
        KillJob => return kill_process(&machines[victim], "apply.task/process.json"),
        KillCoordinators => {
            return machines
                .iter()
                .try_for_each(|it| kill_process(it, "coordinate.task/process.json"));
        }
        KillSupervisor => kill_process(&machines[victim], "processes/supervisor.json")?,
        CutPower | CutPowerOfAServer => {
            machines[victim].power_cut()?;
            fleet.boot(&mut machines[victim])?;
        }
    }
    // This is systemd's part.
    let (machine, log) = (
        &machines[victim],
        path(&machines[victim], "var/log/keelson/boot.log"),
    );
    machine
        .shell(&format!(
            "setsid {} >>{log} 2>&1 </dev/null &",
            own_keelson(machine, "boot")
        ))
        .map(drop)
}

/// Kills the process of a record below the machine's runtime directory, if it is running.
fn kill_process(machine: &Machine, record: &str) -> Result<()> {
    let Ok(text) = std::fs::read(path(machine, &format!("run/keelson/{record}"))) else {
        return Ok(());
    };
    let pid = i32::try_from(
        serde_json::from_slice::<Value>(&text)?["pid"]
            .as_i64()
            .ok_or("a record has a pid")?,
    )?;
    if std::fs::read_link(format!("/proc/{pid}/exe"))
        .is_ok_and(|binary| binary.starts_with(machine.cluster.root()))
    {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    Ok(())
}
