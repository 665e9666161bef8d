//! The components that open connections for pods and clients do so through `keelson_mesh::carried`,
//! so that none of these bypasses an encrypted network.

use crate::one_way::{self, Exception};

const COMPONENTS: [&str; 8] = [
    "apiserver/auth/",
    "apiserver/cluster/",
    "apiserver/handlers/",
    "apiserver/outbound/",
    "apiserver/pipeline/",
    "nodeagent/gateway/",
    "nodeagent/nodeproxy/",
    "nodeagent/pods/",
];

/// What opens a connection in another way.
const OTHER_WAYS: [&str; 7] = [
    "TcpStream::connect",
    "TcpSocket::new",
    "UdpSocket::bind",
    "Domain::for_address",
    "keelson_process::dial",
    "Endpoint::from",
    "reqwest::",
];

const EXCEPTIONS: &[Exception] = &[
    (
        "apiserver/cluster/src/reach/agents.rs",
        &["Endpoint::from"],
        "mutual TLS to an agent",
    ),
    (
        "apiserver/outbound/src/connector.rs",
        &["keelson_process::dial"],
        "TLS to a name, or to the cluster's own processes",
    ),
    (
        "nodeagent/gateway/src/serve/listener.rs",
        &["Domain::for_address"],
        "a listener",
    ),
    (
        "nodeagent/gateway/src/serve/udp/socket.rs",
        &["Domain::for_address"],
        "a listener",
    ),
    (
        "nodeagent/pods/src/probes/grpc.rs",
        &["Endpoint::from"],
        "a pod of this node",
    ),
];

#[test]
fn traffic_is_carried_one_way() {
    let is_in_scope = |file: &str| {
        COMPONENTS
            .iter()
            .any(|component| file.starts_with(component))
    };
    one_way::check(
        is_in_scope,
        &OTHER_WAYS,
        EXCEPTIONS,
        "keelson_mesh::carried",
    );
}
