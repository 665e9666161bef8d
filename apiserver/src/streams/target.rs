//! The pod that a stream is with, and where its node's agent listens.

use keelson_objects::status::{GroupResource, StatusError};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::fields::{Fields, is_empty};
use crate::request::Request;

/// The pod as it is now.
pub async fn pod(cluster: &Cluster, request: &Request) -> Result<Value, StatusError> {
    let Some(entry) = cluster.find("", "pods", &request.namespace, &request.name).await? else {
        return Err(StatusError::not_found(&GroupResource::new("", "pods"), &request.name));
    };
    entry.value()
}

/// Lets admission see the connection, whose object its options are. What is not set is left out, as upstream does.
pub async fn admit(cluster: &Cluster, request: &Request, mut options: Value) -> Result<(), StatusError> {
    options["apiVersion"] = "v1".into();
    options["kind"] = request.kind.shown_at(&request.subresource).2.into();
    if let Some(members) = options.as_object_mut() {
        members.retain(|_, value| !is_empty(value));
    }
    cluster.admit(request, &mut options).await.map(drop)
}

/// The name of the pod's node; an error when there is none yet.
pub fn node_name(pod: &Value) -> Result<&str, StatusError> {
    match pod.sub("spec").text("nodeName") {
        "" => {
            let name = pod.sub("metadata").text("name");
            Err(StatusError::bad_request(format!("pod {name} does not have a host assigned")))
        }
        node => Ok(node),
    }
}

/// `https://<address>:<port>` of a node's agent.
pub fn agent_url(node: &Value) -> Option<String> {
    let (address, port) = agent_place(node)?;
    Some(if address.contains(':') {
        format!("https://[{address}]:{port}")
    } else {
        format!("https://{address}:{port}")
    })
}

/// Where a node's agent listens.
pub fn agent_place(node: &Value) -> Option<(&str, u16)> {
    let status = node.sub("status");
    let addresses = status.items("addresses");
    let of_kind = |kind: &str| addresses.iter().find(|address| address.text("type") == kind);
    let address = ["InternalIP", "ExternalIP", "Hostname"].iter().find_map(|kind| of_kind(kind))?.text("address");
    let port = status.at(&["daemonEndpoints", "kubeletEndpoint"]).int("Port").and_then(|port| u16::try_from(port).ok());
    Some((address, port.filter(|port| *port > 0).unwrap_or(10250)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_agent_is_found_by_its_nodes_internal_address() {
        let node = json!({"status": {
            "addresses": [{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.0.7"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10251}}}});
        assert_eq!(agent_url(&node).as_deref(), Some("https://10.0.0.7:10251"));
        let v6 = json!({"status": {"addresses": [{"type": "InternalIP", "address": "fd00::1"}]}});
        assert_eq!(agent_url(&v6).as_deref(), Some("https://[fd00::1]:10250"));
        assert_eq!(agent_url(&json!({})), None);
    }

    #[test]
    fn a_pod_without_a_node_has_no_agent() {
        let error = node_name(&json!({"metadata": {"name": "web"}})).unwrap_err();
        assert_eq!(error.to_string(), "pod web does not have a host assigned");
    }
}
