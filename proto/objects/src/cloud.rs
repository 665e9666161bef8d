//! What a node and a cloud's controller manager say to each other on the Node object
//! (k8s.io/cloud-provider/api).

use std::net::IpAddr;

use serde_json::Value;

/// The taint with which a node waits for the cloud's controller.
pub const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// The annotation with the agent's `--node-ip`. Only a node with `--cloud-provider=external` has
/// it.
pub const PROVIDED_IPS: &str = "alpha.kubernetes.io/provided-node-ip";

/// Returns the addresses at which other machines reach a node, from the types and addresses in its
/// status.
///
/// These are its internal addresses, unless the node has `provided` others. A cloud calls a public
/// address external, also if the node has no other, or has that one in its certificate. An address
/// counts only if the status lists it.
pub fn node_ips<'a>(
    provided: &str,
    listed: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Vec<&'a str> {
    let as_listed = |text: &str| {
        let ip: IpAddr = text.parse().ok()?;
        listed.clone().find(|(kind, address)| {
            matches!(*kind, "InternalIP" | "ExternalIP") && address.parse() == Ok(ip)
        })
    };
    let mut found = Vec::from_iter(provided.split(',').take(2).filter_map(as_listed));
    if found.is_empty() {
        found.extend(listed.filter(|(kind, _)| *kind == "InternalIP"));
    }
    found.into_iter().map(|(_, address)| address).collect()
}

/// Returns the first of the [`node_ips`] of a Node in JSON.
pub fn primary_ip(node: &Value) -> Option<&str> {
    let listed = node["status"]["addresses"].as_array()?.iter();
    let listed = listed.filter_map(|entry| entry["type"].as_str().zip(entry["address"].as_str()));
    node_ips(
        node["metadata"]["annotations"][PROVIDED_IPS]
            .as_str()
            .unwrap_or_default(),
        listed,
    )
    .first()
    .copied()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_node_is_reached_at_the_address_that_it_provided_if_the_cloud_lists_it() {
        let listed = [
            ("Hostname", "192.0.2.9"),
            ("InternalIP", "10.0.0.1"),
            ("ExternalIP", "192.0.2.1"),
        ];
        for (provided, expected) in [
            ("", "10.0.0.1"),
            ("192.0.2.1,fd00::1", "192.0.2.1"),
            ("192.0.2.9", "10.0.0.1"),
        ] {
            assert_eq!(super::node_ips(provided, listed.into_iter()), [expected]);
        }
    }
}
