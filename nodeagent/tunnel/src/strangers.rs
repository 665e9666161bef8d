//! Keeps machines that are no nodes away from pods, cluster IPs and VXLAN while the network is not
//! encrypted. The agent runs this.
//!
//! Without encryption a node can know its peers only by their addresses. So each node also sends
//! from the address that its Node has, whichever one the kernel would choose. The rules stay in
//! force while no agent runs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use keelson_client::informer::{Event, Informer};
use keelson_mesh::PORT;
use keelson_nftables::dump::{self, Fingerprint};
use keelson_nftables::fields::{meta, th};
use keelson_nftables::{
    Batch, Chain, Element, Error, Hook, IpVersion, Rule, Set, Table, Verdict, priority,
};
use keelson_process::{BoxError, next_poll};
use tokio::time::timeout;

use crate::links::{Side, drop_routed, on_ethernet};
use crate::members::{Member, without_conflicts};

const TABLE: &str = "keelson-strangers";
/// How often the ServiceCIDRs and the kernel's tables are checked.
const PERIOD: Duration = Duration::from_secs(2);
/// How long the first rules wait for the list of nodes, so that they do not cut off the pods that
/// run already.
const FIRST_WAIT: Duration = Duration::from_millis(500);
/// The node proxy masquerades the packets that have this firewall mark.
const MASQUERADE: u32 = 0x4000;

/// The node whose pods are guarded.
pub struct Guard<'a> {
    pub node: &'a str,
    pub addresses: &'a [IpAddr],
    pub bridge: &'a str,
    /// The cluster's pod range of each family.
    pub pods: &'a [IpNet],
}

/// The sources that may send, and the ranges that are closed in addition to the pod range.
#[derive(Clone, Default, PartialEq, Eq)]
struct Content {
    addresses: BTreeSet<IpAddr>,
    subnets: BTreeSet<IpNet>,
    services: BTreeSet<IpNet>,
}

impl Guard<'_> {
    /// Keeps the rules current until the informers end. While `has_foreign_plugin` holds, any pod
    /// address may come from any link, since that plugin has links and subnets of its own.
    pub async fn keep(
        &self,
        nodes: &Informer<Node>,
        ranges: &Informer<ServiceCIDR>,
        has_foreign_plugin: impl Fn() -> bool,
    ) -> Result<(), BoxError> {
        let mut changes = nodes.subscribe();
        let (mut peers, mut have_peers_changed) = (Content::default(), true);
        let (mut written, mut generation, mut fingerprints) = (None, None, self.fingerprints()?);
        let synced = async || nodes.synced().await && ranges.synced().await;
        let _ = timeout(FIRST_WAIT, synced()).await;
        loop {
            let is_known = nodes.has_synced() && ranges.has_synced();
            if is_known && std::mem::take(&mut have_peers_changed) {
                peers = self.peers(nodes);
            }
            let mut content = peers.clone();
            content.services.extend(
                ranges
                    .store()
                    .values()
                    .flat_map(|range| keelson_host_claims::ranges::in_use(range)),
            );
            if has_foreign_plugin() {
                content.subnets = self.pods.iter().copied().collect();
            }
            let is_unchanged = generation.replace(dump::generation()?) == generation;
            let is_intact = !fingerprints.contains(&None)
                && (is_unchanged || self.fingerprints()? == fingerprints);
            // Until the cluster is known, an earlier agent's rules are left alone. After a boot,
            // nobody is admitted that long.
            if !is_intact || is_known && written.as_ref() != Some(&content) {
                self.write(&content)?;
                (written, fingerprints) = (Some(content), self.fingerprints()?);
            }
            tokio::select! {
                batch = changes.batch() => match batch {
                    Some(events) => have_peers_changed |= events.iter().any(|event| self.changes_a_peer(event)),
                    None => return Ok(()),
                },
                goes_on = synced(), if !is_known => if !goes_on { return Ok(()) },
                () = next_poll(PERIOD) => {}
            }
        }
    }

    fn changes_a_peer(&self, event: &Event<Node>) -> bool {
        let Event::Applied {
            old: Some(old),
            new,
        } = event
        else {
            return true;
        };
        Member::of(old, self.pods) != Member::of(new, self.pods)
    }

    fn peers(&self, nodes: &Informer<Node>) -> Content {
        let store = nodes.store();
        let all = store
            .iter()
            .map(|(key, node)| (key.name.to_string(), Member::of(node, self.pods)));
        let mut others = without_conflicts(all.collect());
        others.remove(self.node);
        Content {
            addresses: others
                .values()
                .flat_map(|member| &member.addresses)
                .copied()
                .collect(),
            subnets: others
                .values()
                .flat_map(|member| &member.subnets)
                .copied()
                .collect(),
            services: BTreeSet::new(),
        }
    }

    fn fingerprints(&self) -> Result<Vec<Option<Fingerprint>>, Error> {
        self.pods
            .iter()
            .map(|range| dump::fingerprint(&table(IpVersion::of(range.addr())), None))
            .collect()
    }

    fn write(&self, content: &Content) -> Result<(), Error> {
        let mut batch = Batch::default();
        self.pods
            .iter()
            .for_each(|pods| self.add_table(&mut batch, *pods, content));
        batch.commit()
    }

    /// Replaces the rules and the sets' elements. The table and its chains stay, because packets
    /// pass unfiltered while the kernel replaces those.
    fn add_table(&self, batch: &mut Batch, pods: IpNet, content: &Content) {
        let version = IpVersion::of(pods.addr());
        let (table, source, destination) =
            (table(version), version.source(), version.destination());
        let nodes = Set::new("nodes", &[version.address_type()]);
        let subnets = Set::new("subnets", &[version.address_type()]).intervals();
        batch.add_table(&table);
        for set in [&nodes, &subnets] {
            batch.add_set(&table, set);
            batch.flush_set(&table, &set.name);
        }
        let addresses = content
            .addresses
            .iter()
            .copied()
            .filter(|address| version.has(*address));
        batch.add_elements(&table, &nodes, addresses.map(Element::new));
        let networks = content
            .subnets
            .iter()
            .copied()
            .filter(|subnet| version.has(subnet.addr()));
        batch.add_elements(&table, &subnets, networks.map(Element::network));

        let strangers = on_ethernet(Side::Arrival, self.bridge).not_among(&[source], &nodes);
        let services = content
            .services
            .iter()
            .filter(|range| version.has(range.addr()));
        let routed = drop_routed(
            &strangers.not_among(&[source], &subnets),
            services.chain([&pods]),
        );
        let vxlan = Rule::new()
            .is(meta::L4PROTO, libc::IPPROTO_UDP as u8)
            .is(th::DPORT, PORT);
        let tunneled = vxlan
            .clone()
            .not_among(&[source], &nodes)
            .verdict(Verdict::Drop);
        let to_pods = on_ethernet(Side::Departure, self.bridge).within(destination, pods);
        let to_peers = [
            to_pods.clone().outside(source, pods),
            to_pods.has(meta::MARK, MASQUERADE),
            vxlan.clone().among(&[destination], &nodes),
        ];
        let own = self.addresses.iter().find(|address| version.has(**address));
        let from_own_address = own
            .into_iter()
            .flat_map(|own| to_peers.clone().map(|rule| rule.snat(*own)))
            .collect();
        // What a pod sends to that port is masqueraded, and would pass for this node's VXLAN.
        let forwarded = vxlan.among(&[destination], &nodes).verdict(Verdict::Drop);
        for (chain, rules) in [
            (
                Chain::filter("neighbors", Hook::Prerouting, priority::MANGLE),
                routed,
            ),
            (
                Chain::filter("vxlan", Hook::Input, priority::FILTER),
                vec![tunneled],
            ),
            (
                Chain::filter("forged-vxlan", Hook::Forward, priority::FILTER),
                vec![forwarded],
            ),
            (
                Chain::nat("source-nat", Hook::Postrouting, priority::SOURCE_NAT - 10),
                from_own_address,
            ),
        ] {
            batch.add_chain(&table, &chain);
            batch.flush_chain(&table, &chain.name);
            rules
                .iter()
                .for_each(|rule| batch.add_rule(&table, &chain.name, rule));
        }
    }
}

fn table(version: IpVersion) -> Table {
    Table::new(version.family(), TABLE)
}

/// Removes the rules, if there are any.
pub fn admit_all() -> Result<(), Error> {
    for table in IpVersion::BOTH.map(table) {
        if dump::fingerprint(&table, None)?.is_some() {
            let mut batch = Batch::default();
            batch.delete_table(&table);
            batch.commit()?;
        }
    }
    Ok(())
}
