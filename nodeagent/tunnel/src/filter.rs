//! The nftables rules around the device. They stay in force while no process runs.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_mesh::{DEVICE, PORT, carried};
use keelson_nftables::dump::{self, Fingerprint};
use keelson_nftables::fields::{Base, ct, meta, th};
use keelson_nftables::{
    Batch, Chain, Data, Element, Error, Field, Hook, IpVersion, Reject, Rule, Set, Table, Verdict,
    priority,
};

use crate::links::{Side, drop_routed, off_pod_links, on_ethernet};
use crate::probe::MAGIC;

/// The firewall mark of a packet that goes to another node's own address, and has to take the
/// tunnel.
pub const MARK: u32 = 0x800;
const API_PORT: u16 = 6443;
const AGENT_PORT: u16 = 10250;
const TCP: u8 = libc::IPPROTO_TCP as u8;
const UDP: u8 = libc::IPPROTO_UDP as u8;
/// `ct direction`
const DIRECTION: Field = Field::Connection {
    key: 1,
    length: 1,
    direction: None,
};
const REPLY: u8 = 1;
const START_OF_UDP_PAYLOAD: Field = Field::Payload {
    base: Base::Transport,
    offset: 8,
    length: MAGIC.len() as u32,
};
/// A chain with this priority runs after those of firewalls, and after source NAT.
const LAST: i32 = 300;

/// The tunnel's nftables table for one address family.
pub struct Filter {
    version: IpVersion,
    table: Table,
    /// The set of the other nodes' addresses.
    nodes: Set,
    pods: IpNet,
    bridge: String,
    is_behind_nat: bool,
    probe_port: u16,
    written: Option<Content>,
    generation: u32,
    fingerprint: Option<Fingerprint>,
}

#[derive(PartialEq, Eq)]
struct Content {
    own_subnet: IpNet,
    services: Vec<IpNet>,
    nodes: BTreeSet<Data>,
}

impl Filter {
    pub fn new(pods: IpNet, bridge: &str, is_behind_nat: bool, probe_port: u16) -> Filter {
        let version = IpVersion::of(pods.addr());
        let (table, nodes) = (
            Table::new(version.family(), DEVICE),
            Set::new("nodes", &[version.address_type()]),
        );
        let bridge = bridge.to_owned();
        Filter {
            version,
            table,
            nodes,
            pods,
            bridge,
            is_behind_nat,
            probe_port,
            written: None,
            generation: 0,
            fingerprint: None,
        }
    }

    /// Writes the table if its content is to change, or if another program has changed it.
    pub fn apply(
        &mut self,
        own_subnets: &[IpNet],
        services: &[IpNet],
        nodes: impl Iterator<Item = IpAddr>,
    ) -> Result<(), Error> {
        let content = Content {
            own_subnet: own_subnets
                .iter()
                .copied()
                .find(|subnet| self.version.has(subnet.addr()))
                .unwrap_or(self.pods),
            services: services
                .iter()
                .copied()
                .filter(|range| self.version.has(range.addr()))
                .collect(),
            nodes: nodes
                .filter(|address| self.version.has(*address))
                .map(Data::from)
                .collect(),
        };
        let generation = dump::generation()?;
        let is_intact = generation == self.generation
            || self.fingerprint.is_some()
                && dump::fingerprint(&self.table, None)? == self.fingerprint;
        if !is_intact || self.written.as_ref() != Some(&content) {
            self.write(&content)?;
            (self.written, self.fingerprint) =
                (Some(content), dump::fingerprint(&self.table, None)?);
        }
        self.generation = generation;
        Ok(())
    }

    /// Replaces the rules and the set's elements. The table and its chains stay, because packets
    /// pass unfiltered while the kernel replaces those.
    fn write(&self, content: &Content) -> Result<(), Error> {
        let mut batch = Batch::default();
        batch.add_table(&self.table);
        batch.add_set(&self.table, &self.nodes);
        let present = dump::elements(&self.table, &self.nodes)?;
        batch.delete_elements(
            &self.table,
            &self.nodes,
            present
                .into_iter()
                .filter(|it| !content.nodes.contains(&it.key)),
        );
        batch.add_elements(
            &self.table,
            &self.nodes,
            content.nodes.iter().cloned().map(Element::new),
        );
        let after_dnat = priority::DESTINATION_NAT + 10;
        let routed = drop_routed(
            &on_ethernet(Side::Arrival, &self.bridge),
            content.services.iter().chain([&self.pods]),
        );
        let udp = || Rule::new().is(meta::L4PROTO, UDP);
        let probe_in = udp()
            .is(th::DPORT, PORT)
            .is(START_OF_UDP_PAYLOAD, Data::bytes(&MAGIC));
        let probe_out = udp().is(th::SPORT, self.probe_port);
        for (chain, rules) in [
            (
                Chain::filter("arriving", Hook::Prerouting, priority::MANGLE),
                self.arriving(),
            ),
            (
                Chain::filter("neighbors", Hook::Prerouting, priority::MANGLE),
                routed,
            ),
            (
                Chain::filter("steer-forwarded", Hook::Prerouting, after_dnat),
                self.steering(),
            ),
            (
                Chain::route("steer-local", after_dnat),
                self.local_steering(),
            ),
            (
                Chain::filter("forward", Hook::Forward, priority::FILTER),
                self.forward(),
            ),
            (
                Chain::filter("output", Hook::Output, priority::FILTER),
                self.output(),
            ),
            (
                Chain::nat("source-nat", Hook::Postrouting, priority::SOURCE_NAT + 10),
                self.source_nat(content.own_subnet),
            ),
            (
                Chain::filter("leaving", Hook::Postrouting, LAST),
                self.leaving(),
            ),
            (
                Chain::filter("probes-in", Hook::Input, LAST),
                vec![probe_in.set_port(UDP, th::DPORT, self.probe_port)],
            ),
            (
                Chain::filter("probes-out", Hook::Output, priority::RAW),
                vec![probe_out.set_port(UDP, th::SPORT, PORT)],
            ),
        ] {
            batch.add_chain(&self.table, &chain);
            batch.flush_chain(&self.table, &chain.name);
            rules
                .iter()
                .for_each(|rule| batch.add_rule(&self.table, &chain.name, rule));
        }
        batch.commit()
    }

    /// Matches a pod's address on an interface that leads off the node unencrypted.
    fn exposed(&self, address: Field, interface: Field) -> Rule {
        let rule = off_pod_links(
            Rule::new().within(address, self.pods),
            interface,
            &self.bridge,
        );
        [DEVICE, "lo"]
            .map(Data::interface)
            .into_iter()
            .fold(rule, |rule, name| rule.is_not(interface, name))
    }

    /// Matches a packet with this mark on its way to another node's own address.
    fn marked(&self, mark: u32) -> Rule {
        Rule::new()
            .has(meta::MARK, mark)
            .among(&[self.version.destination()], &self.nodes)
    }

    /// Drops spoofed packets: a pod's source address from outside the tunnel, and a packet from a
    /// peer's own address that is no reply to a pod.
    fn arriving(&self) -> Vec<Rule> {
        let from_a_node = || on_device(meta::IIFNAME).outside(self.version.source(), self.pods);
        dropping([
            self.exposed(self.version.source(), meta::IIFNAME),
            from_a_node().outside(self.version.destination(), self.pods),
            from_a_node().lacks(ct::STATE, ct::ESTABLISHED | ct::RELATED),
        ])
    }

    /// Marks what pods and Services send to other nodes' own addresses: to node ports, host ports
    /// and hostNetwork pods.
    fn steering(&self) -> Vec<Rule> {
        vec![
            Rule::new()
                .not_among(&[self.version.destination()], &self.nodes)
                .verdict(Verdict::Return),
            Rule::new().is(DIRECTION, REPLY).verdict(Verdict::Return),
            // The API has TLS, and the leases of pods must not depend on the tunnel.
            to_tcp_port(API_PORT).verdict(Verdict::Return),
            Rule::new()
                .within(self.version.source(), self.pods)
                .set_bits(meta::MARK, MARK),
            Rule::new()
                .has(ct::STATUS, ct::DNAT)
                .set_bits(meta::MARK, MARK),
        ]
    }

    /// Also marks what Keelson's processes [carry](carried) to other nodes' own addresses, at any
    /// port. An agent behind NAT fetches images and volumes from other agents, whose addresses may
    /// be private or closed to the internet.
    fn local_steering(&self) -> Vec<Rule> {
        let carried = self.marked(carried::MARK).set_bits(meta::MARK, MARK);
        let to_agents = self
            .is_behind_nat
            .then(|| to_tcp_port(AGENT_PORT).set_bits(meta::MARK, MARK));
        [carried]
            .into_iter()
            .chain(self.steering())
            .chain(to_agents)
            .collect()
    }

    /// Drops transit traffic. A peer reaches this node, its pods and its Services, but not the
    /// network around it. Nor can that network route into the tunnel.
    fn forward(&self) -> Vec<Rule> {
        let transit = [
            (meta::IIFNAME, meta::OIFNAME),
            (meta::OIFNAME, meta::IIFNAME),
        ]
        .map(|(tunnel, other)| off_pod_links(on_device(tunnel), other, &self.bridge));
        let unasked = |rule: Rule| {
            [
                rule.clone()
                    .has(ct::STATE, ct::NEW)
                    .lacks(ct::STATUS, ct::DNAT),
                rule.has(ct::STATE, ct::INVALID),
            ]
        };
        dropping(transit.into_iter().flat_map(unasked))
    }

    fn output(&self) -> Vec<Rule> {
        let through_itself = on_device(meta::OIFNAME)
            .is(meta::L4PROTO, UDP)
            .is(th::SPORT, PORT);
        // Peers drop the connections that the node opened before encryption was on. A reset spares
        // the API server a webhook's timeout, and the gateway that of a request. In this hook, a
        // steered packet still shows the interface of its first route.
        let outdated = |into_tunnel: Rule| {
            let from_the_node = into_tunnel
                .is(meta::L4PROTO, TCP)
                .outside(self.version.source(), self.pods);
            let established = from_the_node
                .is_not(DIRECTION, REPLY)
                .has(ct::STATE, ct::ESTABLISHED);
            established
                .lacks(ct::STATUS, ct::SNAT)
                .reject(Reject::TcpReset)
        };
        vec![
            through_itself.verdict(Verdict::Drop),
            outdated(on_device(meta::OIFNAME)),
            outdated(self.marked(MARK)),
        ]
    }

    /// Masquerades what enters the tunnel from outside this node's pod CIDR, which is the only
    /// source that peers accept. Also masquerades what a node port passes on for a peer, since the
    /// replies have to return through this node.
    fn source_nat(&self, own_subnet: IpNet) -> Vec<Rule> {
        let sources = [
            on_device(meta::OIFNAME),
            self.exposed(self.version.source(), meta::OIFNAME),
        ];
        sources
            .map(|rule| rule.outside(self.version.source(), own_subnet).masquerade())
            .into()
    }

    /// Drops packets for the tunnel that would leave unencrypted, whatever a VPN or a DHCP server
    /// has done to the routes.
    fn leaving(&self) -> Vec<Rule> {
        let astray = self
            .marked(MARK)
            .is_not(meta::OIFNAME, Data::interface(DEVICE))
            .is_not(meta::OIFNAME, Data::interface("lo"));
        dropping([
            self.exposed(self.version.destination(), meta::OIFNAME),
            astray,
        ])
    }
}

fn on_device(interface: Field) -> Rule {
    Rule::new().is(interface, Data::interface(DEVICE))
}

fn to_tcp_port(port: u16) -> Rule {
    Rule::new().is(meta::L4PROTO, TCP).is(th::DPORT, port)
}

fn dropping(matches: impl IntoIterator<Item = Rule>) -> Vec<Rule> {
    matches
        .into_iter()
        .map(|rule| rule.verdict(Verdict::Drop))
        .collect()
}
