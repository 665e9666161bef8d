//! Chooses what to try in the old cluster. Pure.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use keelson_machine::cluster::Ports;
use keelson_objects::meta;
use serde_json::Value;

use super::{Check, Owner, View, first_container};
use crate::import::object::{self, items, text};

/// NetworkPolicies may forbid some paths, so several pods are tried at each end.
const SAMPLE: usize = 3;

/// Returns the numbers in one field of those ports that are of TCP.
fn tcp<'a>(ports: &'a [Value], field: &'a str) -> impl Iterator<Item = u16> + 'a {
    let of_tcp = ports
        .iter()
        .filter(|port| matches!(text(port, "/protocol"), "" | "TCP"));
    of_tcp.filter_map(move |port| port[field].as_u64()?.try_into().ok())
}

fn of_containers<'a>(pod: &'a Value, field: &'a str) -> impl Iterator<Item = u16> + 'a {
    let containers = items(pod, "/spec/containers").iter();
    containers.flat_map(move |container| tcp(items(container, "/ports"), field))
}

/// Returns the pods that are ready and are meant to run on, by name.
fn lasting(view: &View) -> BTreeMap<&String, &Value> {
    let lasts = |pod: &Value| object::is_ready(pod) && pod["spec"]["restartPolicy"] == "Always";
    view.pods.iter().filter(|(_, pod)| lasts(pod)).collect()
}

pub fn ready(view: &View) -> Vec<Check> {
    let check = |(key, pod): (&String, &Value)| Check::Ready {
        pod: key.clone(),
        container: first_container(pod).to_owned(),
    };
    lasting(view).into_iter().map(check).collect()
}

/// Returns each published port at each address, as if it were open. `own` are the addresses of this
/// machine, which is the node `here`.
pub fn ports(view: &View, own: &[IpAddr], nodes: &[Value], here: &str) -> Vec<Check> {
    let mut addresses = Vec::from_iter(own.iter().map(|address| (here, *address)));
    for node in nodes.iter().filter(|node| meta::name(node) != here) {
        let internal = object::addresses(node)
            .into_iter()
            .filter_map(|it| it.parse().ok());
        addresses.extend(internal.map(|address| (meta::name(node), address)));
    }
    // Each port has the node to which it is confined, if any. A machine that follows is given no
    // nodes, and may become a worker.
    let mut published =
        Vec::from_iter((!nodes.is_empty()).then(|| (Owner::Api, Ports::of(0).api, Some(here))));
    for service in &view.services {
        let ports = items(service, "/spec/ports");
        let balanced = tcp(ports, "port").filter(|_| service["spec"]["type"] == "LoadBalancer");
        let all = tcp(ports, "nodePort").chain(balanced);
        published.extend(all.map(|port| (Owner::Service(meta::key(service)), port, None)));
    }
    for (key, pod) in lasting(view) {
        let node = Some(text(pod, "/spec/nodeName"));
        published.extend(
            of_containers(pod, "hostPort").map(|port| (Owner::Pod(key.clone()), port, node)),
        );
    }
    let mut checks = Vec::new();
    for (owner, port, only) in published {
        let at = addresses
            .iter()
            .filter(|(node, _)| only.is_none_or(|only| only == *node));
        checks.extend(at.map(|(_, address)| Check::Port {
            address: SocketAddr::new(*address, port),
            owner: owner.clone(),
            is_open: true,
        }));
    }
    checks
}

/// Returns the ports among the `failed` that are closed on purpose, as far as that can be told:
/// they are `open` at another address, wherever their pods are.
pub fn closed(failed: Vec<Check>, open: &[Check], view: &View) -> Vec<Check> {
    let served: HashSet<(&Owner, u16)> = (open.iter())
        .filter_map(|check| match check {
            Check::Port { address, owner, .. } => Some((owner, address.port())),
            _ => None,
        })
        .collect();
    let local = view
        .services
        .iter()
        .filter(|it| it["spec"]["externalTrafficPolicy"] == "Local");
    let local: HashSet<Owner> = local.map(|it| Owner::Service(meta::key(it))).collect();
    let on_purpose = |check| match check {
        Check::Port { address, owner, .. }
            if served.contains(&(&owner, address.port()))
                && !local.contains(&owner)
                && !address.ip().is_loopback() =>
        {
            Some(Check::Port {
                address,
                owner,
                is_open: false,
            })
        }
        _ => None,
    };
    failed.into_iter().filter_map(on_purpose).collect()
}

/// Returns connections from pods of the node `here` to pods of each other node, and their queries.
pub fn between_pods(view: &View, nodes: &[Value], here: &str, domain: &str) -> Vec<Check> {
    let mut by_node: BTreeMap<&str, Vec<(&String, &Value)>> = BTreeMap::new();
    for (key, pod) in lasting(view) {
        if pod["spec"]["hostNetwork"] != true {
            by_node
                .entry(text(pod, "/spec/nodeName"))
                .or_default()
                .push((key, pod));
        }
    }
    let dns = view
        .services
        .iter()
        .find(|it| meta::key(it) == "kube-system/kube-dns");
    let dns = dns.and_then(|service| text(service, "/spec/clusterIP").parse().ok());
    let mut names = Vec::from_iter(
        nodes
            .iter()
            .take(SAMPLE)
            .map(|it| meta::name(it).to_owned()),
    );
    names.push(format!("kubernetes.default.svc.{domain}"));
    let mut checks = Vec::new();
    for (from, _) in by_node.remove(here).into_iter().flatten().take(SAMPLE) {
        for pods in by_node.values() {
            let path = |(to, pod): &(&String, &Value)| {
                Some(Check::Path {
                    from: from.clone(),
                    to: (*to).clone(),
                    port: of_containers(pod, "containerPort").next()?,
                })
            };
            checks.extend(pods.iter().filter_map(path).take(SAMPLE));
        }
        let query = |name: &String| {
            Some(Check::Name {
                from: from.clone(),
                server: dns?,
                name: name.clone(),
            })
        };
        checks.extend(names.iter().filter_map(query));
    }
    checks
}
