//! Checks that the machine's firewall lets its pods reach the ports that its pods with
//! `hostNetwork` declare.

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use keelson_client::ListOptions;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::firewall::host_ports;
use keelson_machine::{api, host, plan};
use keelson_terminal::{Result, in_time};

use crate::check::{Outcome, not_applicable, warn};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a warning for each such port that is closed.
pub async fn check(layout: &Layout, cluster: &Cluster) -> Vec<Outcome> {
    let closed = host_ports::closed(cluster, plan::host_address(cluster, &host::facts()));
    if closed.is_empty() {
        return Vec::new();
    }
    let pods = match running_pods(layout, cluster).await {
        Ok(pods) => pods,
        Err(error) => {
            return vec![not_applicable(format!(
                "the ports of pods with hostNetwork were not checked: {error}"
            ))];
        }
    };
    let mut outcomes = Vec::new();
    for pod in &pods {
        let [namespace, name] = [&pod.metadata.namespace, &pod.metadata.name]
            .map(|it| it.as_deref().unwrap_or_default());
        for (protocol, port) in ports_on_host(pod) {
            for ports in &closed {
                let Some(command) = ports.command_for(protocol, port) else {
                    continue;
                };
                outcomes.push(warn(
                    format!(
                        "{} rejects connections from this node's pods to {protocol} port {port} of {namespace}/{name}, which has hostNetwork",
                        ports.firewall
                    ),
                    format!("if they need it, run `sudo {command}`"),
                ));
            }
        }
    }
    outcomes
}

async fn running_pods(layout: &Layout, cluster: &Cluster) -> Result<Vec<Pod>> {
    let pods = api::client_of_any_server(layout, cluster)?.all::<Pod>();
    let options = ListOptions::fields(format!(
        "spec.nodeName={},status.phase=Running",
        cluster.node_names()[0]
    ));
    Ok(
        in_time("list the node's pods", TIMEOUT, pods.list(&options))
            .await?
            .items,
    )
}

/// Returns the protocol and the number of each port that a pod with `hostNetwork` declares, except
/// on the loopback interface.
fn ports_on_host(pod: &Pod) -> impl Iterator<Item = (&str, u16)> {
    let spec = pod
        .spec
        .iter()
        .filter(|spec| spec.host_network == Some(true));
    let containers = spec.flat_map(|spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
    });
    let is_local = |port: &ContainerPort| {
        port.host_ip
            .iter()
            .flat_map(|text| text.parse::<IpAddr>())
            .any(|it| it.is_loopback())
    };
    let ports = containers
        .flat_map(|container| container.ports.iter().flatten())
        .filter(move |port| !is_local(port));
    ports.filter_map(|port| {
        Some((
            port.protocol.as_deref().unwrap_or("TCP"),
            port.container_port.try_into().ok()?,
        ))
    })
}
