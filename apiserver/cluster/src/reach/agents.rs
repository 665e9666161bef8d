//! Calling a node's agent.

use std::time::Duration;

use apiserver_validation::fields::Fields;
use keelson_grpc::node::node_client::NodeClient;
use keelson_objects::status::StatusError;
use keelson_process::identity::Bundle;
use serde_json::Value;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

use crate::Cluster;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE: Duration = Duration::from_secs(30);
/// What an agent may send ahead of a client that does not read. A namespace may have hundreds of
/// streams on each node.
const STREAM_WINDOW: u32 = 512 << 10;

/// A connection of its own to the agent of `node`: streams are few and long, and none waits behind
/// another.
pub async fn agent(cluster: &Cluster, node: &str) -> Result<NodeClient<Channel>, StatusError> {
    channel(cluster, node).await.map(NodeClient::new)
}

#[keelson_process::boxed]
pub async fn channel(cluster: &Cluster, node: &str) -> Result<Channel, StatusError> {
    let Some(files) = &cluster.settings().node_client else {
        return Err(StatusError::internal(
            "this API server has no certificate for node agents (--kubelet-client-certificate)",
        ));
    };
    let Some(entry) = cluster.find("", "nodes", "", node).await? else {
        return Err(StatusError::internal(format!("nodes {node:?} not found")));
    };
    let Some(url) = agent_url(&entry.value()?) else {
        return Err(StatusError::internal(format!(
            "no preferred addresses found; known addresses of node {node}: []"
        )));
    };
    let identity = files.load().map_err(StatusError::internal)?;
    let trusted = Bundle::of_cluster(&identity.ca).map_err(StatusError::internal)?;
    let tls =
        ClientTlsConfig::new().identity(Identity::from_pem(&identity.certificate, &identity.key));
    let endpoint = Endpoint::from_shared(url.clone())
        .and_then(|endpoint| apiserver_storage::with_tls_trusting(endpoint, tls, trusted))
        .map_err(StatusError::internal)?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .initial_stream_window_size(STREAM_WINDOW)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    apiserver_storage::connect_by_tcp(&endpoint)
        .await
        .map_err(|error| {
            StatusError::internal(format!("error dialing backend: {url}: {}", causes(&error)))
        })
}

fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

/// An agent's error as one of the API. The agent words its messages as upstream's kubelet does.
pub fn rejection(status: &Status) -> StatusError {
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound | Code::OutOfRange => {
            StatusError::bad_request(status.message())
        }
        Code::ResourceExhausted => StatusError::too_many_requests(status.message(), 1),
        _ => StatusError::internal(status.message()),
    }
}

/// The name of the pod's node; an error when there is none yet.
pub fn node_name(pod: &Value) -> Result<&str, StatusError> {
    match pod.sub("spec").text("nodeName") {
        "" => {
            let name = pod.sub("metadata").text("name");
            Err(StatusError::bad_request(format!(
                "pod {name} does not have a host assigned"
            )))
        }
        node => Ok(node),
    }
}

/// `https://<address>:<port>` of a node's agent.
fn agent_url(node: &Value) -> Option<String> {
    let (address, port) = agent_address(node)?;
    Some(if address.contains(':') {
        format!("https://[{address}]:{port}")
    } else {
        format!("https://{address}:{port}")
    })
}

/// Where a node's agent listens.
pub fn agent_address(node: &Value) -> Option<(&str, u16)> {
    let status = node.sub("status");
    let addresses = status.items("addresses");
    let of_kind = |kind: &str| {
        addresses
            .iter()
            .find(|address| address.text("type") == kind)
    };
    let other = || {
        Some(
            of_kind("ExternalIP")
                .or_else(|| of_kind("Hostname"))?
                .text("address"),
        )
    };
    let address = keelson_objects::cloud::primary_ip(node).or_else(other)?;
    let port = status
        .at(&["daemonEndpoints", "kubeletEndpoint"])
        .int("Port")
        .and_then(|port| u16::try_from(port).ok());
    Some((address, port.filter(|port| *port > 0).unwrap_or(10250)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
