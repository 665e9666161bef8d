//! Keeps the machine forwarding for its pods, whatever others do to its sysctls and firewalls
//! meanwhile. What cannot be put right becomes a condition of the machine's Nodes, so that
//! `keelson why` knows of it anywhere. The machine's own ports that are closed to pods become an
//! annotation, since they are a fault only for a pod that needs one.

use std::net::IpAddr;
use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::firewall::{Filter, host_ports};
use keelson_machine::host::{firewall, forwarding};
use keelson_nftables::dump;
use keelson_objects::keys::CLOSED_HOST_PORTS;
use keelson_process::next_poll;
use keelson_terminal::Result;
use tokio::sync::watch;

use super::conditions::{self, POD_TRAFFIC_BLOCKED, RETRY};

const PERIOD: Duration = Duration::from_secs(2);
/// The legacy iptables does not tell whether anything has changed, so it is listed at every so many
/// polls.
const LEGACY_POLLS: u64 = 3;
/// A firewall that stays closed may only have been busy.
const RECHECK_POLLS: u64 = 30;

/// Never returns.
pub(super) async fn keep(layout: &Layout, cluster: &Cluster, address: IpAddr) {
    let (found, problems) = watch::channel(String::new());
    let (closed, ports) = watch::channel(String::new());
    tokio::join!(
        repair(cluster, found),
        report(problems, async |message| POD_TRAFFIC_BLOCKED
            .set(layout, cluster, message)
            .await),
        follow_host_ports(cluster, address, closed),
        report(ports, async |value| conditions::annotate(
            layout,
            cluster,
            CLOSED_HOST_PORTS,
            value
        )
        .await),
    );
}

/// Keeps the value of the annotation current. It is empty while no port is closed.
async fn follow_host_ports(cluster: &Cluster, address: IpAddr, value: watch::Sender<String>) {
    let (mut generation, mut listed_generation, mut foreign_rules) = (None, None, None);
    for poll in 0..u64::MAX {
        let now = dump::generation().ok();
        let mut is_due = poll % LEGACY_POLLS == 0 && firewall::has_legacy();
        // A chain's policy can change while its rules stay.
        is_due |=
            poll % RECHECK_POLLS == 0 && now != listed_generation && !value.borrow().is_empty();
        if now != std::mem::replace(&mut generation, now) {
            let rules = Some(firewall::foreign_rules());
            is_due |= rules != foreign_rules;
            foreign_rules = rules;
        }
        if is_due {
            listed_generation = now;
            let cluster = cluster.clone();
            let closed =
                keelson_process::spawn_blocking(move || host_ports::closed(&cluster, address))
                    .await;
            let closed = closed.ok().filter(|closed| !closed.is_empty());
            let text = closed
                .map(|closed| serde_json::json!(closed).to_string())
                .unwrap_or_default();
            if *value.borrow() != text {
                value.send_replace(text);
            }
        }
        next_poll(PERIOD).await;
    }
}

async fn repair(cluster: &Cluster, found: watch::Sender<String>) {
    let (mut generation, mut foreign_rules) = (None, None);
    let (mut of_nftables, mut of_legacy) = (Vec::new(), Vec::new());
    let mut tables = firewall::fingerprints(cluster);
    for poll in 0..u64::MAX {
        if poll % RECHECK_POLLS == 0 && !of_nftables.is_empty() {
            (generation, foreign_rules) = (None, None);
        }
        let now = dump::generation().ok();
        if now != generation {
            generation = now;
            if let Err(error) = firewall::restore(cluster, &mut tables) {
                tracing::warn!(%error, "nodes may not reach each other and the world");
            }
            let rules = Some(firewall::foreign_rules());
            if rules != foreign_rules {
                foreign_rules = rules;
                of_nftables = aside(cluster, open_nftables).await;
            }
        }
        if poll % LEGACY_POLLS == 0 && firewall::has_legacy() {
            of_legacy = aside(cluster, |cluster| firewall::open(cluster, Filter::Legacy)).await;
        }
        let problems = [&of_nftables[..], &of_legacy, &forward(cluster)]
            .concat()
            .join(". ");
        if *found.borrow() != problems {
            tracing::warn!(problems, "what blocks the traffic of pods has changed");
            found.send_replace(problems);
        }
        next_poll(PERIOD).await;
    }
}

/// On another thread, since the commands of firewalls may take seconds.
async fn aside(cluster: &Cluster, open: fn(&Cluster) -> Vec<String>) -> Vec<String> {
    let cluster = cluster.clone();
    keelson_process::spawn_blocking(move || open(&cluster))
        .await
        .unwrap_or_default()
}

fn open_nftables(cluster: &Cluster) -> Vec<String> {
    firewall::open(cluster, Filter::Nftables)
        .into_iter()
        .chain(firewall::firewalld_problem(cluster))
        .collect()
}

fn forward(cluster: &Cluster) -> Vec<String> {
    let mut problems = Vec::new();
    for family in forwarding::switched_off(cluster) {
        match forwarding::enable(family) {
            Ok(()) => {
                tracing::warn!(%family, "forwarding was switched off, and is on again; see /etc/sysctl.d")
            }
            Err(_) => problems.push(forwarding::problem(family)),
        }
    }
    problems
}

/// Writes the newest text to the machine's Nodes.
async fn report(mut problems: watch::Receiver<String>, write: impl AsyncFn(&str) -> Result<()>) {
    loop {
        let message = problems.borrow_and_update().clone();
        if let Err(error) = write(&message).await {
            tracing::debug!(%error, "the nodes do not show yet whether the traffic of pods is blocked");
            let _ = tokio::time::timeout(RETRY, problems.changed()).await;
        } else if problems.changed().await.is_err() {
            return;
        }
    }
}

/// What blocks the traffic of pods on this machine now.
pub fn problems(cluster: &Cluster) -> Vec<String> {
    if cluster.is_trial || cluster.is_witness {
        return Vec::new();
    }
    firewall::problems(cluster)
        .into_iter()
        .chain(forwarding::switched_off(cluster).map(forwarding::problem))
        .collect()
}
