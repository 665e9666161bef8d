//! The ports at which a Prometheus in the cluster reads the metrics of processes whose own ports
//! are on loopback.

use crate::cluster::{Cluster, Ports};

/// The value of the API server's `--relay-metrics`.
pub fn relays(cluster: &Cluster) -> String {
    let (ports, port) = (cluster.ports(), |usual, offset| {
        Ports::in_slot(cluster.slot, usual, offset)
    });
    let mut relays = vec![
        format!(
            "kube-controller-manager:{}=https://127.0.0.1:{}",
            port(10267, 67),
            ports.controllers
        ),
        format!(
            "kube-scheduler:{}=https://127.0.0.1:{}",
            port(10269, 69),
            ports.scheduler
        ),
    ];
    for member in 0..u16::from(cluster.members) {
        let (port, source) = (port(2679, 60) + member, ports.store_health + member);
        relays.push(format!("etcd:{port}=http://127.0.0.1:{source}"));
    }
    relays.join(",")
}

pub fn of_proxy(cluster: &Cluster) -> u16 {
    Ports::in_slot(cluster.slot, 10249, 78)
}

pub fn of_dns(cluster: &Cluster) -> u16 {
    Ports::in_slot(cluster.slot, 9153, 79)
}
