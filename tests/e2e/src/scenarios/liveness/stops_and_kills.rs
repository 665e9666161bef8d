//! Every kind of process is stopped, continued and killed during a rollout. No container may ever
//! run twice, and after each seed the cluster has to become healthy by itself.

use std::time::{Duration, Instant};

use keelson_harness::{Result, eventually, side_by_side};
use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::site::{Site, signal};
use crate::scenarios::disks::seeds;

/// The faults of a seed begin within this time, and a pause lasts at most as long, so that they
/// overlap.
const SPAN: Duration = Duration::from_secs(12);
const SHIM: &str = "a shim";
const CONTAINER: &str = "a container";
/// Second copies come from these, so each seed has more faults of them.
const RUNTIME: [&str; 5] = [
    SHIM,
    SHIM,
    CONTAINER,
    "nodeagent-node-1",
    "containerd-node-1",
];

#[derive(Debug)]
struct Fault {
    after: Duration,
    victim: String,
    /// Which shim or container.
    index: usize,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Kill,
    Pause(Duration),
    /// Nobody continues it.
    Stop,
}

pub fn seeded() -> Result<()> {
    Site::run(3, 3, |site| {
        site.up(3)?;
        let processes = site.world.cluster.processes()?;
        for seed in seeds()? {
            let (mut random, begun) = (StdRng::seed_from_u64(seed), Instant::now());
            let faults = plan(&processes, &mut random);
            println!("seed {seed}: {faults:.1?}");
            std::thread::scope(|scope| {
                let made =
                    scope.spawn(|| side_by_side(faults.len(), &faults, |fault| fault.make(site)));
                roll_out(site, seed)?;
                made.join()
                    .expect("no fault panics")
                    .into_iter()
                    .collect::<Result<()>>()
            })?;
            site.until_healthy()
                .map_err(|error| format!("seed {seed}: {error}"))?;
            println!("seed {seed}: healthy after {} s", begun.elapsed().as_secs());
        }
        Ok(())
    })
}

fn plan(processes: &[String], random: &mut StdRng) -> Vec<Fault> {
    let mut victims: Vec<&str> = processes.sample(random, 3).map(String::as_str).collect();
    victims.extend(RUNTIME.sample(random, 4));
    let fault = |victim: &str| {
        let kind = match random.random_range(0..5) {
            // Only systemd would replace the supervisor, and nothing replaces a shim or a container
            // that is stopped.
            0 | 1 if victim != "supervisor" => Kind::Kill,
            2 if !["supervisor", SHIM, CONTAINER].contains(&victim) => Kind::Stop,
            _ => Kind::Pause(SPAN.mul_f64(random.random::<f64>().sqrt())),
        };
        Fault {
            after: SPAN.mul_f64(random.random()),
            victim: victim.to_owned(),
            index: random.random_range(0..12),
            kind,
        }
    };
    victims.into_iter().map(fault).collect()
}

/// It begins among the faults, which so meet pods that start, run and end.
fn roll_out(site: &Site, seed: u64) -> Result<()> {
    let mut random = StdRng::seed_from_u64(!seed);
    std::thread::sleep(SPAN.mul_f64(random.random()));
    let template = json!({ "metadata": { "labels": { "seed": seed.to_string() } } });
    let patch = json!({ "spec": { "replicas": random.random_range(2..=4), "template": template } });
    let command = format!("patch statefulset db --request-timeout=5s --patch={patch}");
    eventually("the rollout begins", || site.world.kubectl()?.run(&command)).map(drop)
}

impl Fault {
    fn make(&self, site: &Site) -> Result<()> {
        std::thread::sleep(self.after);
        let candidates = match self.victim.as_str() {
            SHIM => site.shims()?,
            CONTAINER => site.containers()?,
            process => vec![site.world.cluster.pid_of(process)?],
        };
        let pid = candidates.into_iter().cycle().nth(self.index);
        signal(
            pid,
            if matches!(self.kind, Kind::Kill) {
                SIGKILL
            } else {
                SIGSTOP
            },
        );
        if let Kind::Pause(pause) = self.kind {
            std::thread::sleep(pause);
            signal(pid, SIGCONT);
        }
        Ok(())
    }
}
