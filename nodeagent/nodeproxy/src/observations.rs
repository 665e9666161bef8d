//! What the proxy tells the agent for `keelson why` and `keelson network flows`. Connections are
//! read from the kernel when somebody asks.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use keelson_grpc::observation::connection::Outcome;
use keelson_grpc::observation::{
    Connection, Observations, ObserveRequest, SOCKET, Seen, TRIAL_PORTS,
};
use keelson_nftables::conntrack::{self, Flow, Which};
use keelson_nftables::{Error, IpVersion, Table};
use keelson_process::local_socket;
use prost::Message as _;

use crate::dns::Failures;
use crate::options::{Options, Part};
use crate::policies::{self, DROPPED};
use crate::services::{self, tallies};

/// A connection that has no response for so long is not just on its way.
const RESPONSE_TIME: Duration = Duration::from_millis(400);
/// The most conntrack entries that are kept, and the most connections that are derived from them.
const MAX_TRACKED: usize = 4096;

/// Runs until the process ends.
pub async fn serve(options: &Options, failures: &Failures) {
    let respond = async |request: Vec<u8>| {
        let wants_flows = ObserveRequest::decode(&request[..])
            .unwrap_or_default()
            .flows;
        let ranges = options.cluster_cidr.clone();
        let reading = keelson_process::spawn_blocking(move || connections(&ranges, wants_flows));
        let unread = |error: &dyn std::error::Error| Observations {
            unseen: vec![format!("connections ({error})")],
            ..Observations::default()
        };
        let mut seen = reading.await.map_or_else(
            |error| unread(&error),
            |read| read.unwrap_or_else(|error| unread(&error)),
        );
        let parts = [
            (Part::Services, "connections"),
            (Part::NetworkPolicy, "dropped packets"),
            (Part::Dns, "DNS queries"),
        ];
        let disabled = parts
            .into_iter()
            .filter(|(part, _)| options.disable.contains(part));
        seen.unseen
            .extend(disabled.map(|(_, what)| format!("{what} (left to other software)")));
        if !wants_flows {
            seen.lookups = failures.lookups();
        }
        seen.encode_to_vec()
    };
    local_socket::serve(&options.runtime_dir.join(SOCKET), respond).await;
}

/// Blocks.
pub fn connections(ranges: &[IpNet], wants_flows: bool) -> Result<Observations, Error> {
    let mut seen = Observations::default();
    for pods in ranges {
        let version = IpVersion::of(pods.addr());
        let of_services = Table::new(version.family(), services::TABLE);
        seen.counted_seconds = seen
            .counted_seconds
            .into_iter()
            .chain([tallies::counted_seconds(&of_services)?])
            .min();
        let mut sets = vec![
            (
                of_services.clone(),
                tallies::NO_ENDPOINT,
                Outcome::NoEndpoint,
            ),
            (of_services.clone(), tallies::REFUSED, Outcome::Refused),
        ];
        for table in policies::tables_of(version) {
            sets.extend(policies::exists(&table)?.then_some((table, DROPPED, Outcome::Dropped)));
        }
        let flows = tallies::FLOWS.into_iter().filter(|_| wants_flows);
        sets.extend(flows.map(|tally| (of_services.clone(), tally, Outcome::Accepted)));
        for (table, tally, outcome) in sets {
            let counted = tally.read(&table, version)?;
            // Elements that have just expired still take room.
            if counted.len() >= tally.size as usize / 10 * 9 {
                seen.unseen.push(format!(
                    "some connections (the nftables set {} is full)",
                    tally.name
                ));
            }
            seen.connections.extend(counted.into_iter().map(|it| {
                let seen = Seen {
                    count: it.packets,
                    seconds_ago: it.age.as_secs() as u32,
                };
                connection(outcome, (it.client, it.server, it.protocol, it.port), seen)
            }));
        }
        let (outcome, tracked) = if wants_flows {
            (Outcome::Open, open(*pods)?)
        } else {
            (Outcome::NoResponse, unanswered(*pods)?)
        };
        if tracked.len() >= MAX_TRACKED {
            seen.unseen
                .push("some connections (conntrack has too many)".to_owned());
        }
        let tracked = tracked.into_iter().map(|(key, count)| {
            connection(
                outcome,
                key,
                Seen {
                    count,
                    seconds_ago: 0,
                },
            )
        });
        seen.connections.extend(tracked);
    }
    Ok(seen)
}

/// Client, server, protocol and port.
type Key = (IpAddr, IpAddr, u8, u16);

fn key(flow: &Flow) -> Key {
    (
        flow.client.ip(),
        flow.server.ip(),
        flow.protocol,
        flow.server.port(),
    )
}

fn connection(outcome: Outcome, (client, server, protocol, port): Key, seen: Seen) -> Connection {
    let (client, server, seen) = (client.to_string(), server.to_string(), Some(seen));
    Connection {
        outcome: outcome.into(),
        client,
        server,
        protocol: protocol.into(),
        port: port.into(),
        seen,
    }
}

fn count(
    pods: IpNet,
    which: Which,
    mut is_wanted: impl FnMut(&Flow) -> bool,
) -> Result<HashMap<Key, u64>, Error> {
    let mut counts = HashMap::new();
    conntrack::visit(IpVersion::of(pods.addr()).family(), which, |flow| {
        let key = key(flow);
        let has_room = counts.len() < MAX_TRACKED || counts.contains_key(&key);
        let is_trial = pods.contains(&key.0) && TRIAL_PORTS.contains(&flow.client.port());
        if has_room
            && !is_trial
            && key.3 != 0
            && (pods.contains(&key.0) || pods.contains(&key.1))
            && is_wanted(flow)
        {
            *counts.entry(key).or_default() += 1;
        }
    })?;
    Ok(counts)
}

/// A connection may be older than the sets remember.
fn open(pods: IpNet) -> Result<HashMap<Key, u64>, Error> {
    count(pods, Which::All, |flow| flow.answered)
}

/// Conntrack keeps a SYN without a response for two minutes, also when later ones get through.
/// Datagrams need none.
fn unanswered(pods: IpNet) -> Result<HashMap<Key, u64>, Error> {
    let mut waiting = HashSet::new();
    let first = count(pods, Which::Unanswered, |flow| {
        let is_wanted =
            flow.protocol == libc::IPPROTO_TCP as u8 && pods.contains(&flow.client.ip());
        is_wanted && waiting.len() < MAX_TRACKED && waiting.insert((flow.client, flow.destination))
    })?;
    if first.is_empty() {
        return Ok(first);
    }
    std::thread::sleep(RESPONSE_TIME);
    let mut counts = count(pods, Which::Unanswered, |flow| {
        waiting.contains(&(flow.client, flow.destination))
    })?;
    if !counts.is_empty() {
        let answered = count(pods, Which::All, |flow| {
            flow.answered && counts.contains_key(&key(flow))
        })?;
        counts.retain(|key, _| !answered.contains_key(key));
    }
    Ok(counts)
}
