//! PostgreSQL under pgbench moves back and forth between two workers. A sized volume also grows,
//! and has snapshots taken.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use keelson_harness::{Disk, FileSystem, Machine, Result, eventually, postgres};
use keelson_volumes::Volume;
use keelson_volumes::moves::{REQUEST, State};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::super::operations::call;
use super::backups::{agent, keelson};
use super::database::{self, Database};
use super::volume_moves::{create_stateful_set, volume, wait_until_empty};
use super::{Site, claim, create, mount, new_disk, prepare, seeds, sized, start};

pub const NODES: [&str; 2] = ["left", "right"];
const QUICK_RECOVERY: &str = "--flag=nodeagent=--eviction-pressure-transition-period=1s";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    PowerCut,
    FullDisk,
    KillAgent,
}

/// The step of the move after which a fault comes.
#[derive(Clone, Copy, Debug)]
enum Moment {
    Copying,
    Stopping,
    Committed,
}

/// Starts a server and the two workers, with the database on one of those.
pub fn begin(
    site: &Site,
    workers: [&Machine; 2],
    [class, size]: [&str; 2],
    adapt: impl FnOnce(&mut Value),
) -> Result<Machine> {
    let server = site.fleet.machine("server")?;
    start(&server, "up")?;
    workers.iter().try_for_each(|worker| {
        start(
            worker,
            &format!("{} {QUICK_RECOVERY}", server.invitation("worker")?),
        )
        .map(drop)
    })?;
    prepare(&server)?;
    let mut claim = claim("db");
    claim["spec"]["storageClassName"] = class.into();
    claim["spec"]["resources"]["requests"]["storage"] = size.into();
    create(&server, "persistentvolumeclaims", &claim)?;
    server.kubectl("cordon node-1")?;
    let mut pod = database::pod(
        &site
            .fleet
            .on_the_wire(|| site.registry.push(&postgres()?, "postgres", "1"))?,
    );
    // PostgreSQL's published image stops by SIGINT too. After SIGTERM it would wait for pgbench.
    pod["spec"]["containers"][0]["lifecycle"] =
        json!({ "preStop": { "exec": { "command": ["sh", "-c", "kill -INT 1"] } } });
    adapt(&mut pod["spec"]["containers"][0]);
    create_stateful_set(&server, &pod).map(|()| server)
}

/// Returns the index of the node that has the volume.
pub fn home(server: &Machine) -> Result<usize> {
    Ok(usize::from(
        volume(server)?["metadata"]["labels"]["keelson.dev/node"] == NODES[1],
    ))
}

/// Runs `work`, and meanwhile calls `sample` again and again.
pub fn sampling<T>(mut sample: impl FnMut() + Send, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                sample();
            }
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Each seed is one move with one fault. It ends by itself, with one copy that has every row that
/// was ever seen.
pub fn seeded(class: &str) -> Result<()> {
    let site = Site::new()?;
    let worker = |name, file_system| -> Result<(Machine, Disk)> {
        let machine = site.fleet.machine(name)?;
        new_disk(&machine, file_system, true).map(|disk| (machine, disk))
    };
    let mut workers = [
        worker(NODES[0], FileSystem::Ext4)?,
        worker(NODES[1], FileSystem::Xfs)?,
    ];
    let server = begin(
        &site,
        [&workers[0].0, &workers[1].0],
        [class, "300Mi"],
        |_| {},
    )?;
    let database = Database {
        server: &server,
        pod: "db-0",
    };
    database.initialize(2)?;
    let mut rows = HashSet::new();
    for seed in seeds()? {
        let (source, hits_target) = (home(&server)?, seed as usize % 2);
        let fault = [
            Fault::PowerCut,
            Fault::FullDisk,
            Fault::PowerCut,
            Fault::KillAgent,
        ][seed as usize / 6 % 4];
        let moment = [Moment::Stopping, Moment::Committed, Moment::Copying][seed as usize / 2 % 3];
        let longest_delay = if matches!(moment, Moment::Committed) {
            20
        } else {
            1500
        };
        let delay =
            Duration::from_millis(StdRng::seed_from_u64(seed).random_range(0..longest_delay));
        println!(
            "seed {seed}: {fault:?} of the {}, {delay:?} after {moment:?}",
            ["source", "target"][hits_target]
        );
        if class == "sized" {
            grow_and_snapshot(&site, &database, &mut workers[source], &mut rows, seed)?;
        }
        rows.extend(database.rows_under_load()?);
        let ended = sampling(
            || rows.extend(database.rows().unwrap_or_default()),
            || {
                request_until(&server, NODES[1 - source], moment)?;
                std::thread::sleep(delay);
                disturb(&site, &mut workers[source ^ hits_target], fault, || {
                    wait_for_end(&server).map(drop)
                })?;
                wait_for_end(&server)
            },
        )?;
        // A pod that was evicted before the fault may still be ending. What is lost would not come
        // back by waiting.
        eventually("the database is whole", || database.check(&rows))?;
        if class == "sized" {
            server.kubectl("delete volumesnapshots --all")?;
        }
        wait_until_empty(&workers[1 - home(&server)?].0)?;
        println!(
            "  {} rows; {}",
            rows.len(),
            ended
                .failure
                .map_or("moved".to_owned(), |failure| failure.message)
        );
    }
    let _new = replace_machine(&site, &server)?;
    database.check(&rows)
}

/// Types the manual's commands for replacing the database's machine by a new one.
fn replace_machine(site: &Site, server: &Machine) -> Result<Machine> {
    let (manual, gamma) = (
        include_str!("../../../../../docs/tasks/move-volumes.md"),
        site.fleet.machine("gamma")?,
    );
    let block = manual
        .split("## Replace")
        .nth(1)
        .and_then(|section| section.split("```").nth(1))
        .ok_or("the manual has it")?;
    let block = block
        .replace("beta", NODES[home(server)?])
        .replace("shop", "default")
        .replace("data-db-0", "db");
    for line in block
        .lines()
        .skip(1)
        .filter_map(|line| line.split('#').next())
    {
        println!("$ {line}");
        match line.trim().strip_prefix("sudo keelson ") {
            Some("token create") => start(&gamma, &server.invitation("worker")?),
            Some(words) => keelson(site, server, words),
            None => server.kubectl(line.trim().trim_start_matches("kubectl ")),
        }?;
    }
    Ok(gamma)
}

/// Asks for both under load, with a fault soon after. The volume then has all rows, and the
/// snapshot those from before.
fn grow_and_snapshot(
    site: &Site,
    database: &Database<'_>,
    worker: &mut (Machine, Disk),
    rows: &mut HashSet<String>,
    seed: u64,
) -> Result<()> {
    let (server, size) = (database.server, format!("{}Mi", 301 + 2 * seed));
    let fault = [
        Fault::PowerCut,
        Fault::FullDisk,
        Fault::PowerCut,
        Fault::KillAgent,
        Fault::PowerCut,
    ][seed as usize % 5];
    let delay = Duration::from_millis(StdRng::seed_from_u64(seed).random_range(0..500));
    println!("  first {fault:?}, {delay:?} after a growth and a snapshot");
    rows.extend(database.rows_under_load()?);
    let before = rows.clone();
    let snapshot = json!({ "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": { "name": "s" },
        "spec": { "source": { "persistentVolumeClaimName": "db" } } });
    let work = || {
        sized::request(server, "db", &size)?;
        call(
            server,
            "POST",
            "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots",
            Some(snapshot),
        )?;
        std::thread::sleep(delay);
        // A checkpoint overwrites blocks that the snapshot shares, and may fail at that.
        disturb(site, worker, fault, || {
            database.sql("checkpoint").map(drop).or(Ok(()))
        })?;
        sized::grow(server, "db", &size)?;
        eventually("the snapshot is ready", || {
            server.kubectl("wait volumesnapshot/s --for=jsonpath={.status.readyToUse}=true")
        })
    };
    sampling(|| rows.extend(database.rows().unwrap_or_default()), work)?;
    eventually("the database is whole", || database.check(rows))?;
    keelson(site, server, "volume rollback db --to=s --yes")?;
    *rows = before;
    eventually("the snapshot is whole", || database.check(rows))
}

/// Requests the move, and returns as soon as it has come to this moment.
fn request_until(server: &Machine, target: &str, moment: Moment) -> Result<()> {
    eventually("the move begins", || {
        server.kubectl(&format!("annotate pv --all --overwrite {REQUEST}={target}"))?;
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(120) {
            let state = Volume::of_value(&volume(server)?).moves;
            let has_come = match moment {
                Moment::Copying => state.current.is_some(),
                Moment::Stopping => state.holds_pods(),
                Moment::Committed => state.left_for().is_some(),
            };
            match (state.request, state.failure) {
                // A node that has just booted, or had a full disk, may not take pods yet.
                (None, Some(failure)) => return Err(failure.message.into()),
                (request, _) if has_come || request.is_none() => return Ok(()),
                _ => {}
            }
        }
        Err("it does not get that far".into())
    })
}

fn wait_for_end(server: &Machine) -> Result<State> {
    eventually(
        "the move is finished or undone",
        || match Volume::of_value(&volume(server)?).moves {
            state @ State {
                request: None,
                current: None,
                report: None,
                ..
            } => Ok(state),
            state => Err(format!("{state:?}").into()),
        },
    )
}

fn disturb(
    site: &Site,
    (machine, disk): &mut (Machine, Disk),
    fault: Fault,
    while_full: impl FnOnce() -> Result<()>,
) -> Result<()> {
    match fault {
        Fault::KillAgent => machine
            .shell(&format!("kill -KILL {}", agent(machine)?))
            .map(drop),
        Fault::PowerCut => {
            machine.within(|| disk.cut())?;
            machine.power_cut()?;
            site.fleet.boot(machine)?;
            mount(machine, disk, true)?;
            start(machine, &format!("up {QUICK_RECOVERY}")).map(drop)
        }
        Fault::FullDisk => {
            let filler = machine.cluster.root().join("filler").display().to_string();
            let fill = "while fallocate -l $size f$((n = n + 1)); do :; done";
            machine.shell(&format!(
                "mkdir {filler}; cd {filler}; n=0; for size in 512M 32M 2M 128K 4K; do {fill}; done 2>/dev/null"
            ))?;
            while_full()?;
            machine.shell(&format!("rm -r {filler}")).map(drop)
        }
    }
}
