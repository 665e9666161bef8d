//! The ports at which a Prometheus in the cluster reads the metrics of processes whose own ports are on loopback.

use crate::cluster::Cluster;

/// The port that slot 0 has, or else the one at this offset in the slot's block.
fn port(cluster: &Cluster, usual: u16, offset: u16) -> u16 {
    if cluster.slot == 0 { usual } else { cluster.ports().api + offset }
}

/// The value of the API server's `--relay-metrics`.
pub fn relays(cluster: &Cluster) -> String {
    let ports = cluster.ports();
    let mut relays = vec![
        format!("kube-controller-manager:{}=https://127.0.0.1:{}", port(cluster, 10267, 67), ports.controllers),
        format!("kube-scheduler:{}=https://127.0.0.1:{}", port(cluster, 10269, 69), ports.scheduler),
    ];
    for member in 0..u16::from(cluster.members) {
        let (port, source) = (port(cluster, 2679, 60) + member, ports.store_health + member);
        relays.push(format!("etcd:{port}=http://127.0.0.1:{source}"));
    }
    relays.join(",")
}

pub fn of_proxy(cluster: &Cluster) -> u16 {
    port(cluster, 10249, 78)
}

pub fn of_dns(cluster: &Cluster) -> u16 {
    port(cluster, 9153, 79)
}
