//! TCPRoutes and UDPRoutes. They have neither hosts nor rules to match: all that arrives at a port
//! goes to their backends.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use keelson_host_claims::{Record, Since};
use serde::Deserialize;

use crate::cached;
use crate::meta::{Document, Meta, Problem, Status, items};
use crate::route::{self, Parent};
use crate::rule::Weighted;
use crate::table::{Site, Table};
pub use crate::transport::{ListenerPort, Transport};

cached!(PortRoute);

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct PortRoute {
    pub meta: Meta,
    pub transport: Transport,
    pub parents: Vec<Parent>,
    pub backends: Vec<Weighted>,
    pub status: Status,
    /// When each of the parents was named.
    pub(crate) parents_since: Vec<Since>,
    pub(crate) rejected: Option<Problem>,
}

impl From<Document> for PortRoute {
    fn from(
        Document {
            kind,
            metadata,
            spec,
            status,
        }: Document,
    ) -> PortRoute {
        let meta = Meta::from(&metadata);
        let (parents, parents_since) =
            route::parents(&spec, &meta.key.namespace, &Record::of(&metadata));
        let backends = items(&spec["rules"])
            .iter()
            .flat_map(|rule| items(&rule["backendRefs"]));
        PortRoute {
            transport: if kind == Transport::Udp.route_kind() {
                Transport::Udp
            } else {
                Transport::Tcp
            },
            backends: backends
                .map(|backend| route::weighted(backend, &meta.key.namespace, None))
                .collect(),
            rejected: route::unsupported_protection(&metadata),
            status: Status(status),
            parents,
            parents_since,
            meta,
        }
    }
}

/// Where the traffic of one listener goes.
#[derive(Debug)]
pub struct Forward {
    /// The namespace of the listener.
    pub namespace: Arc<str>,
    /// Empty while it has no route that is accepted.
    pub backends: Vec<Weighted>,
}

/// The forwarding targets of each TCP and UDP listener that is served.
#[derive(Debug, Default)]
pub struct Forwards {
    all: HashMap<(Transport, Site), Forward>,
    at_own_addresses: HashSet<ListenerPort>,
    /// The addresses at which the listeners of the nodes' addresses are not served.
    pub(crate) exclusive: HashSet<IpAddr>,
}

impl Forwards {
    pub(crate) fn insert(&mut self, transport: Transport, site: Site, forward: Forward) {
        self.at_own_addresses
            .extend(site.address.map(|_| (transport, site.port)));
        self.all.entry((transport, site)).or_insert(forward);
    }

    pub fn iter(&self) -> impl Iterator<Item = (ListenerPort, &Forward)> {
        self.all
            .iter()
            .map(|((transport, site), forward)| ((*transport, site.port), forward))
    }

    /// Whether it matters to which address traffic for this port was sent.
    pub fn has_own_address(&self, transport: Transport, port: u16) -> bool {
        self.at_own_addresses.contains(&(transport, port))
    }

    /// As in the table, a Gateway's own address goes before the nodes' addresses.
    pub fn find(&self, transport: Transport, to: SocketAddr, table: &Table) -> Option<&Forward> {
        let own = Site {
            address: Some(to.ip()),
            port: to.port(),
        };
        let has_hosts = || transport == Transport::Tcp && table.frontends.contains_key(&own);
        let is_taken = || self.exclusive.contains(&to.ip()) || has_hosts();
        let shared = || {
            self.all
                .get(&(
                    transport,
                    Site {
                        address: None,
                        ..own
                    },
                ))
                .filter(|_| !is_taken())
        };
        self.all.get(&(transport, own)).or_else(shared)
    }
}
