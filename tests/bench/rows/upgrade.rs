//! Three servers get new binaries one after the other, while a client writes.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use keelson_harness::{Api, Fleet, Installed, Result};
use serde_json::json;

use crate::table::Table;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Writes {
    acknowledged: HashSet<String>,
    failed: usize,
    slowest: Duration,
}

impl Writes {
    /// As behind a load balancer: to each server in turn, to the next if one refuses the
    /// connection, and never twice.
    fn one_more(&mut self, servers: &[Api]) {
        let (number, started) = (self.acknowledged.len() + self.failed, Instant::now());
        let name = format!("write-{number}");
        let body = json!({ "metadata": { "name": name } });
        let in_turn = servers
            .iter()
            .cycle()
            .skip(number % servers.len())
            .take(servers.len());
        let mut outcomes = in_turn.map(|server| server.call("POST", MAPS, Some(&body)));
        match outcomes.find(|outcome| {
            !outcome.as_ref().is_err_and(|error| {
                error.is::<std::io::Error>() && error.to_string().contains("refused")
            })
        }) {
            Some(Ok(_)) => self.acknowledged.extend([name]),
            failure => {
                eprintln!("{name}: {failure:?}");
                self.failed += 1;
            }
        }
        self.slowest = self.slowest.max(started.elapsed());
    }
}

pub fn measure(table: &mut Table) -> Result<()> {
    let fleet = Fleet::new()?;
    let machines = [
        fleet.machine("alpha")?,
        fleet.machine("beta")?,
        fleet.machine("gamma")?,
    ];
    machines[0].up()?;
    machines[1..]
        .iter()
        .try_for_each(|machine| machine.join(&machines[0], "server").map(drop))?;
    let api = machines[0].cluster.kubectl()?.api;
    let servers = machines
        .each_ref()
        .map(|machine| api.at(&format!("{}:6443", machine.address), TIMEOUT));
    let (new, mut writes) = (Installed::new()?, Writes::default());
    let started = Instant::now();
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| {
            machines
                .iter()
                .try_for_each(|machine| new.keelson(machine, "upgrade").map(drop))
        });
        fleet.on_the_wire(|| {
            while !upgrade.is_finished() {
                writes.one_more(&servers);
                std::thread::sleep(PAUSE);
            }
            Ok(())
        })?;
        upgrade.join().map_err(|_| "the upgrade panicked")?
    })?;
    let (seconds, all) = (
        started.elapsed().as_secs_f32(),
        writes.acknowledged.len() + writes.failed,
    );
    for map in fleet.on_the_wire(|| servers[0].call("GET", MAPS, None))?["items"]
        .as_array()
        .into_iter()
        .flatten()
    {
        writes
            .acknowledged
            .remove(map["metadata"]["name"].as_str().unwrap_or_default());
    }
    let (failed, lost, slowest) = (
        writes.failed,
        writes.acknowledged.len(),
        writes.slowest.as_secs_f32(),
    );
    let seen = format!(
        "{seconds:.1} s; of {all} writes {failed} failed, {lost} acknowledged ones were lost, the slowest took {slowest:.2} s"
    );
    table.add("rolling upgrade of three servers", seen);
    Ok(())
}
