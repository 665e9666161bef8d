//! Tries the network between this machine and the others. An API server leads the probes, as it
//! does for `keelson why node/NAME`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use keelson_machine::api;
use keelson_machine::cluster::{Cluster, Layout, Server, servers};
use keelson_remote::{decode, keelson_path};
use keelson_terminal::{Error, Result, in_time};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use serde::Deserialize;
use tokio::net::TcpStream;

use crate::check::{Outcome, pass, warn};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(3500);
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
struct Report {
    causes: Vec<Cause>,
}

#[derive(Deserialize)]
struct Cause {
    reason: String,
    message: String,
    next: String,
}

pub async fn check(layout: &Layout, cluster: &Cluster) -> Vec<Outcome> {
    if let Some(dead) = cluster.address.and_then(dead_link) {
        return vec![dead];
    }
    let mut outcomes = Vec::new();
    let mut asked = cluster
        .is_server()
        .then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.ports().api)));
    let others = servers::known(layout);
    for (server, closed) in others
        .iter()
        .zip(join_all(others.iter().map(|it| closed_ports(cluster, it))).await)
    {
        if !closed.contains(&server.ports().api) {
            asked.get_or_insert(SocketAddr::new(server.address, server.ports().api));
        }
        if !closed.is_empty() {
            let ports = Vec::from_iter(closed.iter().map(u16::to_string)).join(",");
            outcomes.push(warn(
                format!("this machine cannot connect to TCP port {ports} of the server at {}", server.address),
                format!(
                    "if `sudo keelson status` there shows all running, open the port in the firewalls and security groups on \
                     the way, such as with `sudo ufw allow from PEER to any port {ports} proto tcp`"
                ),
            ));
        }
    }
    let Some((server, node)) = asked.zip(cluster.node_names().into_iter().next()) else {
        return outcomes;
    };
    match ask(layout, server, &node).await {
        Ok(Report { causes }) => {
            let of_paths = causes
                .into_iter()
                .filter(|cause| cause.reason.starts_with("Path"));
            outcomes.extend(of_paths.map(|cause| warn(cause.message, cause.next)));
        }
        Err(error) => outcomes.push(warn(
            format!("the paths to other nodes were not tried: {error}"),
            "see `sudo keelson status`, and `keelson why` on another server",
        )),
    }
    if outcomes.is_empty() {
        outcomes.push(pass(
            "no fault was found on the paths to the servers and between ready nodes",
        ));
    }
    outcomes
}

/// Without a link every port would look closed.
fn dead_link(address: IpAddr) -> Option<Outcome> {
    let has_address = |link: &InterfaceAddress| match (link.address, address) {
        (Some(own), IpAddr::V4(address)) => {
            own.as_sockaddr_in().is_some_and(|it| it.ip() == address)
        }
        (Some(own), IpAddr::V6(address)) => {
            own.as_sockaddr_in6().is_some_and(|it| it.ip() == address)
        }
        (None, _) => false,
    };
    let InterfaceAddress {
        interface_name: name,
        flags,
        ..
    } = getifaddrs().ok()?.find(has_address)?;
    let (state, remedy) = match flags.contains(InterfaceFlags::IFF_UP) {
        true => (
            "has no carrier",
            "check its cable, and its port on the switch or the hypervisor".to_owned(),
        ),
        false => ("is down", format!("sudo ip link set {name} up")),
    };
    let reason = format!("the interface {name} with the node's address {address} {state}");
    (!flags.contains(InterfaceFlags::IFF_RUNNING)).then(|| warn(reason, remedy))
}

/// No API server can try these for a node that is cut off from it.
async fn closed_ports(cluster: &Cluster, server: &Server) -> Vec<u16> {
    let ports = server.ports();
    let mut needed = vec![ports.api, ports.api_grpc, ports.certificates];
    needed.extend(cluster.is_server().then_some(ports.store_client));
    let attempts = needed.into_iter().map(|port| async move {
        in_time(
            "connect",
            CONNECT_TIMEOUT,
            TcpStream::connect((server.address, port)),
        )
        .await
        .err()
        .map(|_| port)
    });
    join_all(attempts).await.into_iter().flatten().collect()
}

/// The request has the node's own identity, because a worker has no other.
async fn ask(layout: &Layout, server: SocketAddr, node: &str) -> Result<Report> {
    let failed = |error: &dyn std::fmt::Display| Error::tried("use the node's certificate", error);
    let tls = layout
        .identity(node)
        .load()
        .and_then(|material| material.client_config());
    let builder = api::https(tls.map_err(|error| failed(&error))?).connect_timeout(CONNECT_TIMEOUT);
    let client = builder
        .resolve("kubernetes", server)
        .build()
        .map_err(|error| failed(&error))?;
    let path = keelson_path("why", &[("resource", "nodes"), ("name", node)]);
    let request = client.get(format!("https://kubernetes:{}{path}", server.port()));
    decode(
        &path,
        in_time(
            &format!("ask the API server at {server}"),
            TIMEOUT,
            request.send(),
        )
        .await?,
    )
    .await
}
