//! Asks a zone's name servers where the address of a host comes from.

use std::collections::HashMap;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, RecordType};
use keelson_process::BoxError;

use super::{Pace, Provider, Zone, query};

/// Each name server behind a firewall costs a timeout.
const MAX_SERVERS: usize = 3;
/// No zone is expected to have a record with this label, so only a wildcard matches it.
const PROBE: &str = "keelson-wildcard-probe";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address {
    Missing,
    OwnRecord,
    /// A host with a wildcard below its own record looks the same, which errs on the safe side.
    Wildcard {
        is_private: bool,
    },
    /// No name server gave an authoritative response.
    Unknown,
}

#[derive(Default)]
pub struct Addresses {
    /// The name servers of each domain that have not failed yet.
    servers: HashMap<String, Vec<String>>,
}

impl Addresses {
    pub async fn find(
        &mut self,
        host: &str,
        provider: &Provider,
        domain: &str,
        pace: &Pace,
    ) -> Address {
        if !self.servers.contains_key(domain) {
            // A provider's error is reported when DNS-01 is needed, and does not stand in the way
            // of HTTP-01.
            let servers = name_servers(provider, domain, pace)
                .await
                .unwrap_or_default();
            self.servers.insert(
                domain.to_owned(),
                servers.into_iter().take(MAX_SERVERS).collect(),
            );
        }
        let servers = self.servers.entry(domain.to_owned()).or_default();
        while let Some(server) = servers.last() {
            if let Some(address) = ask(server, host).await {
                return address;
            }
            servers.pop();
        }
        Address::Unknown
    }
}

async fn name_servers(
    provider: &Provider,
    domain: &str,
    pace: &Pace,
) -> Result<Vec<String>, BoxError> {
    let (zone, named) = Zone::at(provider, domain, pace).await?;
    if named.is_empty() {
        zone.name_servers().await
    } else {
        Ok(named.to_vec())
    }
}

async fn ask(server: &str, host: &str) -> Option<Address> {
    let found = records(server, host).await?;
    if found.is_empty() {
        return Some(Address::Missing);
    }
    // A wildcard that matches the host matches the names below it too, and a record of the host's
    // own ends that.
    if records(server, &format!("{PROBE}.{host}"))
        .await?
        .is_empty()
    {
        return Some(Address::OwnRecord);
    }
    Some(Address::Wildcard {
        is_private: found.iter().all(is_private),
    })
}

/// Returns the addresses and CNAMEs of the name, or `None` without an authoritative response.
async fn records(server: &str, name: &str) -> Option<Vec<RData>> {
    let mut found = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        let request = query::new_query(query::absolute(name).ok()?, kind)
            .to_vec()
            .ok()?;
        let response = Message::from_vec(&query::exchange(server, &request).await.ok()?).ok()?;
        let is_definite = matches!(
            response.metadata.response_code,
            ResponseCode::NoError | ResponseCode::NXDomain
        );
        if !response.metadata.authoritative || !is_definite {
            return None;
        }
        found.extend(response.answers.into_iter().map(|record| record.data));
    }
    Some(found)
}

fn is_private(data: &RData) -> bool {
    match data {
        // VPNs use the shared address space of RFC 6598.
        RData::A(it) => {
            it.is_private() || it.is_loopback() || matches!(it.octets(), [100, 64..128, ..])
        }
        RData::AAAA(it) => it.is_unique_local() || it.is_loopback(),
        _ => false,
    }
}
