//! Refuses the traffic of pods whose lease was revoked, on established connections too. In a VM
//! that was paused, they still run.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::Informer;
use keelson_client::nodes::pod_subnets;
use keelson_nftables::fields::meta;
use keelson_nftables::{
    Batch, Chain, Hook, IpVersion, Reject, Rule, Set, Table, Verdict, priority,
};
use keelson_objects::fencing::Fence;
use nodeagent_host::network::address_table;
use nodeagent_host::untrusted::blocking;

const TABLE: &str = "keelson-fenced";
/// How often the table is installed again while there are fenced pods, since a firewall's reload
/// may remove it.
const REFRESH: Duration = Duration::from_secs(5);

pub async fn run(nodes: &Informer<Node>) {
    let mut changes = nodes.subscribe_to(|node| Fence::of(&node.metadata.annotations).is_some());
    let (mut is_open, mut installed) = (nodes.synced().await, None);
    while is_open {
        let wanted: BTreeSet<IpAddr> = nodes
            .store()
            .values()
            .flat_map(|node| fenced_addresses(node))
            .collect();
        let has_changed = installed.as_ref() != Some(&wanted);
        let install = move || {
            address_table::install([TABLE, "pods"], &wanted, has_changed, add_chains)
                .map(|()| wanted)
        };
        installed = match blocking(install).await {
            Ok(Ok(wanted)) => Some(wanted),
            failure => {
                tracing::warn!(?failure, "cannot refuse the traffic of fenced pods");
                None
            }
        };
        is_open = tokio::select! {
            batch = changes.batch() => batch.is_some(),
            () = tokio::time::sleep(REFRESH), if !installed.as_ref().is_some_and(BTreeSet::is_empty) => true,
        };
    }
}

/// Returns the addresses of a node's fenced pods. A node can write its own annotations and its
/// pods' addresses, so only addresses in its own pod CIDR count.
fn fenced_addresses(node: &Node) -> Vec<IpAddr> {
    let Some(fence) = Fence::of(&node.metadata.annotations) else {
        return Vec::new();
    };
    let subnets = pod_subnets(node);
    fence
        .pods
        .into_values()
        .flatten()
        .filter(|address| subnets.iter().any(|it| it.contains(address)))
        .collect()
}

fn add_chains(batch: &mut Batch, table: &Table, version: IpVersion, pods: &Set) {
    batch.add_chain(
        table,
        &Chain::filter("prerouting", Hook::Prerouting, priority::RAW),
    );
    // Accept loopback, on which the resets for the node's own connections arrive with the pod's
    // address as their source.
    batch.add_rule(
        table,
        "prerouting",
        &Rule::new()
            .begins(meta::IIFNAME, "lo\0")
            .verdict(Verdict::Accept),
    );
    batch.add_rule(
        table,
        "prerouting",
        &Rule::new()
            .among(&[version.source()], pods)
            .verdict(Verdict::Drop),
    );
    for (chain, hook) in [("forward", Hook::Forward), ("output", Hook::Output)] {
        let to_pod = || Rule::new().among(&[version.destination()], pods);
        batch.add_chain(table, &Chain::filter(chain, hook, priority::FILTER));
        // A reset makes a client connect again, where it would otherwise retransmit for a quarter
        // of an hour.
        batch.add_rule(
            table,
            chain,
            &to_pod()
                .is(meta::L4PROTO, libc::IPPROTO_TCP as u8)
                .reject(Reject::TcpReset),
        );
        batch.add_rule(table, chain, &to_pod().reject(Reject::Prohibited));
    }
}

#[cfg(test)]
mod tests {
    use keelson_objects::fencing::FENCE;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_can_have_only_its_own_pods_refused() {
        let fence = json!({"pods": {"own": ["10.0.1.5"], "foreign": ["10.0.2.5", "192.0.2.1"]}})
            .to_string();
        let node = json!({"metadata": {"annotations": {FENCE: fence}}, "spec": {"podCIDR": "10.0.1.0/24"}});
        assert_eq!(
            fenced_addresses(&serde_json::from_value(node).expect("a node")),
            [IpAddr::from([10, 0, 1, 5])]
        );
    }
}
