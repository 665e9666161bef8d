//! A cluster whose store is full of objects of 1 MB restarts, grows, is backed up and restored, and
//! is emptied again.
//!
//! The store's quota is 320 MiB. Set `STORE_QUOTA_MIB=2048` for the default quota, which needs
//! 20 GB of disk.

use std::time::{Duration, Instant};

use keelson_harness::{Machine, Result, Scenario, eventually_within};
use serde_json::{Value, json};

use super::World;
use super::machines::{on_machines, until};
use super::operations::{SECRETS, call, path};

pub const SCENARIO: Scenario<World> = Scenario::apart("full-store", filled_and_emptied).slow();

const VALUE_BYTES: usize = 1_000_000;
const MAX_STORE_MEMORY_MIB: u64 = 300;
/// Each wait may include a start of the store, which reads all its data.
const TIMEOUT: Duration = Duration::from_secs(300);

fn filled_and_emptied() -> Result<()> {
    on_machines(["alpha", "beta", "gamma"], |_, [alpha, beta, gamma]| {
        let quota_mib: usize =
            std::env::var("STORE_QUOTA_MIB").map_or(Ok(320), |quota| quota.parse())?;
        let quota = |mib: usize| format!("--flag=raftstore=--quota-backend-bytes={}", mib << 20);
        let mut stages = Stages(Instant::now());
        alpha.start(&format!("up {}", quota(quota_mib)))?;
        let invitation = alpha.invitation("server")?;
        let count = fill(alpha, quota_mib)?;
        stages.end("fill", &[alpha])?;

        // A lower quota takes the room that the last Secret has left, as heartbeats would in time.
        let exceeded = quota(quota_mib - 2);
        alpha.start(&format!("up {exceeded}"))?;
        for process in alpha
            .cluster
            .processes()?
            .iter()
            .filter(|name| *name != "supervisor")
        {
            alpha.keelson("restart", &[process])?;
        }
        check(alpha, count, 50)?;
        stages.end("restart", &[alpha])?;

        beta.start(&format!("{invitation} {exceeded}"))?;
        until(2, "voter", || beta.keelson("store", &["member", "list"]))?;
        check(beta, count, 1)?;
        stages.end("join", &[alpha, beta])?;

        let backup = path(alpha, "full.backup");
        alpha.keelson("backup", &[&backup, "--no-volumes", "--unencrypted"])?;
        stages.end("backup", &[alpha, beta])?;
        alpha.power_cut()?;
        beta.power_cut()?;

        gamma.keelson("restore", &[&backup])?;
        check(gamma, count, 1)?;
        stages.end("restore", &[gamma])?;

        assert!(
            create(gamma, count).is_err_and(|error| error.to_string().contains("space exceeded"))
        );
        for number in 0..count {
            call(gamma, "DELETE", &format!("{SECRETS}/large-{number}"), None)?;
        }
        // The API server would do this by itself after five minutes.
        gamma.keelson("store", &["compact"])?;
        eventually_within(TIMEOUT, "writes are taken again", || create(gamma, 0))?;
        check(gamma, 1, 1)?;
        stages.end("delete", &[gamma])
    })
}

/// The data of a Secret in base64, which begins and ends with its number.
fn value(number: usize) -> String {
    format!("{number:08}{}{number:08}", "A".repeat(VALUE_BYTES - 16))
}

fn create(server: &Machine, number: usize) -> Result<Value> {
    let metadata = json!({ "name": format!("large-{number}"), "labels": { "size": "large" } });
    call(
        server,
        "POST",
        SECRETS,
        Some(json!({ "metadata": metadata, "data": { "value": value(number) } })),
    )
}

/// Creates Secrets until one is refused, and returns how many were accepted.
fn fill(server: &Machine, quota_mib: usize) -> Result<usize> {
    let fitting = (quota_mib << 20) / VALUE_BYTES;
    for number in 0..=fitting {
        let Err(error) = create(server, number) else {
            continue;
        };
        for words in [
            "database space exceeded",
            &format!("of {quota_mib} MiB"),
            "Delete objects",
        ] {
            assert!(error.to_string().contains(words), "{error}");
        }
        assert!(
            number >= fitting * 95 / 100,
            "only {number} of {fitting} Secrets were accepted"
        );
        return Ok(number);
    }
    Err("the quota refuses nothing".into())
}

/// Checks that there are `count` Secrets, and the data of every `step`th one.
fn check(server: &Machine, count: usize, step: usize) -> Result<()> {
    let table = || server.kubectl("get secrets --selector=size=large --no-headers");
    assert_eq!(
        eventually_within(TIMEOUT, "the Secrets are listed", table)?
            .lines()
            .count(),
        count
    );
    for number in (0..count).step_by(step) {
        let secret = call(server, "GET", &format!("{SECRETS}/large-{number}"), None)?;
        assert!(
            secret["data"]["value"] == value(number),
            "the Secret {number} has other data"
        );
    }
    Ok(())
}

/// When the present stage began.
struct Stages(Instant);

impl Stages {
    /// Checks the peak memory of the servers' stores since their start, and prints it with the
    /// stage's duration.
    fn end(&mut self, stage: &str, servers: &[&Machine]) -> Result<()> {
        let seconds = std::mem::replace(&mut self.0, Instant::now())
            .elapsed()
            .as_secs();
        for server in servers {
            let processes = server.cluster.processes()?;
            let store = processes
                .iter()
                .find(|name| name.starts_with("raftstore"))
                .ok_or("a server has a store")?;
            let status = server.shell(&format!(
                "grep VmHWM /proc/{}/status",
                server.cluster.pid_of(store)?
            ))?;
            let peak_mib = status
                .split_whitespace()
                .nth(1)
                .ok_or("a size in kB")?
                .parse::<u64>()?
                >> 10;
            println!(
                "{stage}: {seconds} s, the store of {} has had up to {peak_mib} MiB",
                server.name
            );
            assert!(
                peak_mib < MAX_STORE_MEMORY_MIB,
                "{stage}: the store of {} has had {peak_mib} MiB",
                server.name
            );
        }
        Ok(())
    }
}
