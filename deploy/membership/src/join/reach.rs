//! Whether two machines reach each other's ports. That is tried before a join changes anything:
//! found later, a closed port is a node without logs, or a voter that costs the store its quorum.

use std::time::Duration;

use keelson_machine::cluster::Server;
use tokio::net::TcpStream;

use super::token::Role;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The ports that servers call at a machine of this role.
pub fn ports(machine: Server, role: Role) -> Vec<u16> {
    let ports = machine.ports();
    match role {
        Role::Server => vec![
            ports.node,
            ports.api_grpc,
            ports.store_client,
            ports.store_peer,
        ],
        Role::Witness => vec![ports.store_client, ports.store_peer],
        Role::Worker => vec![ports.node],
    }
}

/// The machine's address with those of the ports that take no connection, if there are any.
pub async fn closed(machine: Server, ports: Vec<u16>) -> Option<String> {
    let closed = |port: u16| async move {
        let connected =
            tokio::time::timeout(TIMEOUT, TcpStream::connect((machine.address, port))).await;
        (!matches!(connected, Ok(Ok(_)))).then(|| port.to_string())
    };
    let closed: Vec<String> = futures::future::join_all(ports.into_iter().map(closed))
        .await
        .into_iter()
        .flatten()
        .collect();
    (!closed.is_empty()).then(|| format!("{} at TCP port {}", machine.address, closed.join(", ")))
}
