//! The labels by which k3s's ServiceLB chooses the nodes of a load balancer
//! (`pkg/cloudprovider/servicelb.go`). A node that they leave out must stay closed after an import.

use k8s_openapi::api::core::v1::{Node, Service};

use crate::objects::meta;

const DOMAIN: &str = "svccontroller.k3s.cattle.io";
/// Once any node has this label, only those with the value `true` take part.
const ENABLED: &str = "svccontroller.k3s.cattle.io/enablelb";
/// A Service with this label is only on the nodes of that pool.
const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";

/// Returns the labels of a node that [`retain`] reads.
pub fn labels(node: &Node) -> Vec<(&String, &String)> {
    let all = node.metadata.labels.iter().flatten();
    all.filter(|(key, _)| key.contains(DOMAIN)).collect()
}

/// Keeps, of all of the cluster's nodes, those that may have the Service.
pub fn retain(nodes: &mut Vec<&Node>, service: &Service) {
    let has = |node: &Node, key: &str, value| meta::label(&node.metadata, key) == Some(value);
    let is_labelled = |node: &&Node| meta::label(&node.metadata, ENABLED).is_some();
    if nodes.iter().any(is_labelled) {
        nodes.retain(|node| has(node, ENABLED, "true"));
    }
    if let Some(pool) = meta::label(&service.metadata, POOL).filter(|pool| !pool.is_empty()) {
        let membership = format!("lbpool.{DOMAIN}/{pool}");
        nodes.retain(|node| has(node, POOL, pool) || has(node, &membership, "true"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixtures::object;

    fn chosen(of_service: &Value, of_nodes: [Value; 3]) -> String {
        let node = |(name, labels)| object(json!({"metadata": {"name": name, "labels": labels}}));
        let all: Vec<Node> = ["a", "b", "c"]
            .into_iter()
            .zip(of_nodes)
            .map(node)
            .collect();
        let service = object(json!({"metadata": {"labels": of_service}}));
        let mut nodes = Vec::from_iter(&all);
        retain(&mut nodes, &service);
        String::from_iter(nodes.iter().map(|node| meta::name(&node.metadata)))
    }

    #[test]
    fn the_first_enabled_node_leaves_the_others_out_and_a_pool_narrows_them() {
        let (none, in_pool) = (json!({}), json!({POOL: "edge"}));
        let pools = [
            in_pool.clone(),
            json!({"lbpool.svccontroller.k3s.cattle.io/edge": "true"}),
            json!({POOL: "other"}),
        ];
        assert_eq!(chosen(&none, pools.clone()), "abc");
        assert_eq!(chosen(&in_pool, pools), "ab");
        let enabled = [
            json!({ENABLED: "true"}),
            json!({ENABLED: "false", POOL: "edge"}),
            json!({}),
        ];
        assert_eq!(chosen(&none, enabled.clone()), "a");
        assert_eq!(chosen(&in_pool, enabled), "");
    }
}
