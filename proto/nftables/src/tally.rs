//! A set in which rules count packets by client, server and port. The kernel bounds it and forgets
//! old elements, so no process has to run until somebody asks.

use std::net::IpAddr;
use std::time::Duration;

use crate::fields::{Field, meta, th};
use crate::rule::REGISTER;
use crate::wire::{self, Attributes};
use crate::{DataType, Error, IpVersion, Rule, Set, Table, dump};

/// Expired elements keep their room for so long.
const COLLECTION: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub struct Tally {
    pub name: &'static str,
    /// The maximum number of elements. When the set is full, new elements are not counted.
    pub size: u32,
    /// After an element's last packet.
    pub timeout: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Counted {
    pub client: IpAddr,
    pub server: IpAddr,
    pub protocol: u8,
    pub port: u16,
    pub packets: u64,
    /// The time since the last packet.
    pub age: Duration,
}

impl Tally {
    pub fn set(self, version: IpVersion) -> Set {
        let key = [
            version.address_type(),
            version.address_type(),
            DataType::Protocol,
            DataType::Port,
        ];
        let mut set = Set::new(self.name, &key)
            .dynamic(self.size)
            .timeouts(self.timeout);
        set.collection = Some(COLLECTION);
        set
    }

    /// Counts what `rule` matches of a client's packets. A full set ends the rule, so a verdict
    /// needs a rule of its own.
    pub fn count(self, version: IpVersion, rule: Rule) -> Rule {
        // ICMP has a checksum where others have the port.
        let icmp = if version == IpVersion::V4 {
            libc::IPPROTO_ICMP
        } else {
            libc::IPPROTO_ICMPV6
        };
        let key = [
            version.source(),
            version.destination(),
            meta::L4PROTO,
            th::DPORT,
        ];
        self.update(rule.is_not(meta::L4PROTO, icmp as u8), &key)
    }

    /// The same for the packets of a server.
    pub fn count_replies(self, version: IpVersion, rule: Rule) -> Rule {
        self.update(
            rule,
            &[
                version.destination(),
                version.source(),
                meta::L4PROTO,
                th::SPORT,
            ],
        )
    }

    fn update(self, rule: Rule, key: &[Field]) -> Rule {
        const UPDATE: u32 = 1;
        let counter = Attributes::default()
            .text(1, "counter")
            .nested(2, Attributes::default().long(1, 0).long(2, 0));
        let update = Attributes::default()
            .text(1, self.name)
            .number(3, UPDATE)
            .number(4, REGISTER);
        rule.load(key).push("dynset", update.nested(7, counter))
    }

    /// Nothing if there is no such table or set.
    pub fn read(self, table: &Table, version: IpVersion) -> Result<Vec<Counted>, Error> {
        dump::entries(table, &self.set(version), |entry| {
            let key = wire::attribute(wire::attribute(entry, 1)?, 1)?;
            let (client, rest) = address(version, key)?;
            // Each part of a key is padded to four bytes.
            let (server, &[protocol, _, _, _, high, low, ..]) = address(version, rest)? else {
                return None;
            };
            let left = Duration::from_millis(wire::number(wire::attribute(entry, 5)?));
            let counter = wire::attribute(wire::attribute(entry, 7)?, 2)?;
            let (port, packets) = (
                u16::from_be_bytes([high, low]),
                wire::number(wire::attribute(counter, 2)?),
            );
            Some(Counted {
                client,
                server,
                protocol,
                port,
                packets,
                age: self.timeout.saturating_sub(left),
            })
        })
    }
}

fn address(version: IpVersion, bytes: &[u8]) -> Option<(IpAddr, &[u8])> {
    match version {
        IpVersion::V4 => bytes
            .split_first_chunk::<4>()
            .map(|(address, rest)| (IpAddr::from(*address), rest)),
        IpVersion::V6 => bytes
            .split_first_chunk::<16>()
            .map(|(address, rest)| (IpAddr::from(*address), rest)),
    }
}
