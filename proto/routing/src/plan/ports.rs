//! Decides which listeners get their ports, and what is spoken on each port of the nodes'
//! addresses.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_host_claims::{Rank, Since, Standing, decide, queue};

use super::{Owners, Plan};
use crate::gateway::{Gateway, Listener, PortProtocol};
use crate::meta::Problem;
use crate::transport::{ListenerPort, Transport};

/// That Gateways open on each node, beside 80 and 443.
const MAX_PORTS: usize = 64;
const OPEN: &str = "open";

/// A listener's claim to its port.
pub(super) struct Wanted<'a> {
    pub listener: &'a Listener,
    pub gateway: &'a Gateway,
    /// It is on the nodes' addresses.
    pub is_shared: bool,
    pub since: Since,
}

impl Wanted<'_> {
    /// No release without records served TCP or UDP listeners.
    fn rank(&self, is_served: bool) -> Rank {
        let rank = if self.listener.protocol.is_forwarded() {
            Rank::asked
        } else {
            Rank::inheritable
        };
        rank(self.since).raised(Standing::Served, is_served)
    }
}

#[derive(Default)]
pub(super) struct Ports<'a> {
    /// The protocol of each port on the nodes' addresses.
    protocols: HashMap<ListenerPort, PortProtocol>,
    /// The one Gateway or ListenerSet that has such a port for TCP or UDP, where no hostname tells
    /// two apart.
    holders: HashMap<ListenerPort, &'a ObjectKey>,
    open: BTreeSet<ListenerPort>,
}

/// What everybody expects on a port.
fn convention(port: ListenerPort) -> Option<PortProtocol> {
    match port {
        (Transport::Tcp, 80) => Some(PortProtocol::Http),
        (Transport::Tcp, 443) => Some(PortProtocol::Tls),
        _ => None,
    }
}

/// Under which a fact about the port is remembered.
fn key(what: &str, (transport, port): ListenerPort) -> String {
    format!(
        "{what} {port}{}",
        if transport == Transport::Udp {
            "/UDP"
        } else {
            ""
        }
    )
}

impl<'a> Ports<'a> {
    /// The Ingresses are in the plan.
    pub fn decide(all: &[Wanted<'a>], before: &Owners, plan: &mut Plan) -> Ports<'a> {
        let mut ports = Ports::default();
        let was = |what, port, value: &str| {
            before
                .get(key(what, port).as_str())
                .is_some_and(|it| **it == *value)
        };
        let mut shared: BTreeMap<ListenerPort, Vec<&Wanted<'a>>> = BTreeMap::new();
        for wanted in all.iter().filter(|wanted| wanted.is_shared) {
            shared
                .entry(wanted.listener.listener_port())
                .or_default()
                .push(wanted);
        }
        for (&port, rivals) in &shared {
            let protocol = match convention(port) {
                Some(usual) if !plan.ingresses.is_empty() => Some(usual),
                // Only a listener that had the other protocol before claims were recorded keeps it.
                Some(usual) => {
                    let inherited = rivals
                        .iter()
                        .filter(|it| it.rank(false).standing == Standing::Inherited);
                    decide(inherited.map(|it| (Rank::asked(it.since), it.listener.protocol)))
                        .or(Some(usual))
                }
                None => decide(rivals.iter().map(|it| {
                    (
                        it.rank(was("protocol", port, it.listener.protocol.name())),
                        it.listener.protocol,
                    )
                })),
            };
            ports
                .protocols
                .extend(protocol.map(|protocol| (port, protocol)));
            let forwarding = rivals
                .iter()
                .filter(|it| it.listener.protocol.is_forwarded());
            let ranked = forwarding
                .filter(|it| Some(it.listener.protocol) == protocol)
                .map(|it| {
                    let own = &it.gateway.origin.key;
                    (it.rank(was("holder", port, &own.namespace)), own)
                });
            ports
                .holders
                .extend(decide(ranked).map(|holder| (port, holder)));
        }
        let ranked = all.iter().map(|it| (it, it.listener.listener_port()));
        let ranked = ranked.filter(|(_, port)| convention(*port).is_none());
        for port in queue(ranked.map(|(it, port)| (it.rank(was("port", port, OPEN)), port))) {
            if ports.open.len() < MAX_PORTS && ports.open.insert(port) {
                let protocol = ports
                    .protocols
                    .get(&port)
                    .map(|protocol| ("protocol", protocol.name()));
                let holder = ports
                    .holders
                    .get(&port)
                    .map(|holder| ("holder", &*holder.namespace));
                for (what, value) in [("port", OPEN)].into_iter().chain(protocol).chain(holder) {
                    plan.owners.insert(key(what, port).into(), Arc::from(value));
                    plan.contested.insert(key(what, port), value.to_owned());
                }
            }
        }
        ports
    }

    /// Why the listener cannot have its port.
    pub fn problem(
        &self,
        &Wanted {
            listener,
            gateway,
            is_shared,
            ..
        }: &Wanted<'_>,
    ) -> Option<Problem> {
        let port = listener.listener_port();
        if convention(port).is_none() && !self.open.contains(&port) {
            return Some(Problem::new(
                "PortUnavailable",
                format!("Gateways already have {MAX_PORTS} ports"),
            ));
        }
        let protocol = *self.protocols.get(&port).filter(|_| is_shared)?;
        if protocol != listener.protocol {
            let message = format!(
                "Port {} of the nodes is for {}. Choose another port",
                port.1,
                protocol.name()
            );
            return Some(Problem::new("ProtocolConflict", message));
        }
        self.holders
            .get(&port)
            .filter(|holder| ***holder != gateway.origin.key)?;
        let message = format!(
            "Another Gateway has port {} of the nodes. Choose another port",
            port.1
        );
        Some(Problem::new("PortUnavailable", message))
    }
}
