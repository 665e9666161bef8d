//! How full the nodes' disks are. The page has no way to a node's proxy, so the summaries are read
//! here, and only sizes leave.

use std::time::Duration;

use hyper::StatusCode;
use keelson_remote::Remote;
use keelson_terminal::in_time;
use serde_json::{Value, json};

use crate::loopback::{self, Response};

const MAX_NODES: usize = 64;
const NODE_TIMEOUT: Duration = Duration::from_secs(8);

/// Takes the names of nodes, joined by `+`. A node that does not respond, or that the user may not
/// ask, is left out.
pub async fn usage(remote: &Remote, nodes: &str) -> Response {
    let measure = async |node: &str| {
        let path = format!("/api/v1/nodes/{node}/proxy/stats/summary");
        let summary = in_time("ask a node", NODE_TIMEOUT, remote.get::<Value>(&path)).await;
        summary
            .map(|summary| sizes(node, &summary))
            .unwrap_or_default()
    };
    let requests = nodes
        .split('+')
        .filter(|node| is_name(node))
        .take(MAX_NODES)
        .map(&measure);
    let all = futures::future::join_all(requests).await.concat();
    loopback::whole(
        StatusCode::OK,
        "application/json",
        Value::from(all).to_string(),
    )
}

fn is_name(node: &str) -> bool {
    node.starts_with(|first: char| first.is_ascii_alphanumeric())
        && node
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-.".contains(character))
}

/// Returns the used and the available bytes of the node, of its pods and of their
/// PersistentVolumeClaims.
fn sizes(node: &str, summary: &Value) -> Vec<Value> {
    let entry = |kind: &str, object: &Value, disk: &Value| {
        json!({ "kind": kind, "namespace": object["namespace"], "name": object["name"],
                "used": disk["usedBytes"], "available": disk["availableBytes"] })
    };
    let mut all = vec![entry(
        "Node",
        &json!({ "name": node }),
        &summary["node"]["fs"],
    )];
    for pod in summary["pods"].as_array().into_iter().flatten() {
        all.push(entry("Pod", &pod["podRef"], &pod["ephemeral-storage"]));
        let volumes = pod["volume"].as_array().into_iter().flatten();
        all.extend(volumes.map(|volume| entry("PersistentVolumeClaim", &volume["pvcRef"], volume)));
    }
    all.retain(|entry| entry["name"].is_string() && entry["used"].is_number());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_one_segment_of_the_path() {
        assert!(is_name("node-1.example"));
        assert!(
            !["", "..", "a/proxy", "a%2F", "a?b", "a#"]
                .into_iter()
                .any(is_name)
        );
    }

    #[test]
    fn what_has_no_size_or_no_claim_is_left_out() {
        let volumes = json!([{ "name": "token", "usedBytes": 1 }, { "pvcRef": { "name": "data" }, "usedBytes": 2 }]);
        let summary = json!({ "node": { "fs": { "usedBytes": 3 } }, "pods": [{ "podRef": { "name": "db" }, "volume": volumes }] });
        assert_eq!(
            Vec::from_iter(sizes("alpha", &summary).iter().map(|it| &it["name"])),
            ["alpha", "data"]
        );
    }
}
