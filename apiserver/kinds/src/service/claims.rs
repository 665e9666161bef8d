//! Claims on addresses and node ports.
//!
//! An address is claimed as upstream does it since 1.33: by an IPAddress object under its name,
//! here created in the very transaction that writes the service, so nothing can leak. A node port
//! is claimed in the same way under a key of its own.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::net::IpAddr;

use apiserver_registry::Context;
use apiserver_storage::ExtraOperation;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::holdings::{Held, gets_node_ports, has_cluster_ip, is_headless};
use super::{addresses, families, lifecycle, node_ports};
use crate::{ip_address, node};

/// Allocates what the service lacks, claims what it did not hold before and gives up what it holds
/// no more.
pub fn of_write(
    context: &Context<'_>,
    service: &mut Value,
    old: Option<&Value>,
) -> Result<Vec<ExtraOperation>, StatusError> {
    let before = old.map(Held::of).unwrap_or_default();
    let mut errors = Errors::new();
    let chosen = Held::of(service);
    let (name, of_others) = (
        service.sub("metadata").text("name").to_owned(),
        LazyCell::new(|| ports_at_nodes(context)),
    );
    let is_port_taken = |port: i64| of_others.contains(&port) || is_node_port(context, &name, port);
    check_chosen(
        context,
        service,
        (&chosen, &before),
        is_port_taken,
        &mut errors,
    );
    if errors.is_empty() {
        allocate(context, service, is_port_taken, &mut errors);
    }
    if !errors.is_empty() {
        return Err(invalid(context, service, errors.into_vec()));
    }

    let after = Held::of(service);
    let mut extra_operations = Vec::new();
    for address in after
        .addresses
        .iter()
        .filter(|address| !before.addresses.contains(address))
    {
        let name = service.sub("metadata").text("name");
        let value = ip_address::of_service(address, context.namespace, name, context.now)
            .to_string()
            .into();
        extra_operations.push(ExtraOperation::Create {
            key: format!("{}{address}", ip_address::PREFIX),
            value,
        });
    }
    for port in after
        .ports
        .iter()
        .filter(|port| !before.ports.contains(port))
    {
        let value = node_ports::claim(context.namespace, service.sub("metadata").text("name"))
            .to_string()
            .into();
        extra_operations.push(ExtraOperation::Create {
            key: format!("{}{port}", node_ports::PREFIX),
            value,
        });
    }
    extra_operations.extend(releases(&before, &after));
    Ok(extra_operations)
}

pub fn of_delete(service: &Value) -> Vec<ExtraOperation> {
    releases(&Held::of(service), &Held::default())
}

fn releases(before: &Held, after: &Held) -> Vec<ExtraOperation> {
    let addresses = before
        .addresses
        .iter()
        .filter(|address| !after.addresses.contains(address));
    let ports = before
        .ports
        .iter()
        .filter(|port| !after.ports.contains(port));
    addresses
        .map(|address| format!("{}{address}", ip_address::PREFIX))
        .chain(ports.map(|port| format!("{}{port}", node_ports::PREFIX)))
        .map(|key| ExtraOperation::Delete { key })
        .collect()
}

/// What the writer chose must lie in the ranges and be free.
fn check_chosen(
    context: &Context<'_>,
    service: &Value,
    (chosen, before): (&Held, &Held),
    is_port_taken: impl Fn(i64) -> bool,
    errors: &mut Errors,
) {
    let spec = Path::root("spec");
    for address in chosen
        .addresses
        .iter()
        .filter(|address| !before.addresses.contains(address))
    {
        let Ok(ip) = address.parse::<IpAddr>() else {
            continue;
        };
        let path = spec.child("clusterIPs");
        let shown = service.sub("spec").sub("clusterIPs").clone();
        if !addresses::ranges(context.cluster, addresses::is_ready)
            .any(|range| addresses::belongs(range, ip))
        {
            errors.invalid(
                &path,
                shown,
                format!("failed to allocate IP {address}: the provided network does not match the current range"),
            );
        } else if is_taken(context, ip) {
            errors.invalid(
                &path,
                shown,
                format!("failed to allocate IP {address}: provided IP is already allocated"),
            );
        }
    }
    let range = context.cluster.node_port_range();
    // A Service keeps a port that it had before the range was changed.
    let mut check = |number: Option<i64>, path: Path| {
        let Some(number) = number.filter(|number| *number > 0 && !before.ports.contains(number))
        else {
            return;
        };
        if !range.contains(number) {
            let detail = format!(
                "provided port is not in the valid range. The range of valid ports is {range}"
            );
            errors.invalid(&path, number, detail);
        } else if is_port_taken(number) {
            errors.invalid(&path, number, "provided port is already allocated");
        }
    };
    let ports_path = spec.child("ports");
    for (index, port) in service.sub("spec").items("ports").iter().enumerate() {
        check(
            port.int("nodePort"),
            ports_path.index(index).child("nodePort"),
        );
    }
    check(
        service.sub("spec").int("healthCheckNodePort"),
        spec.child("healthCheckNodePort"),
    );
}

fn allocate(
    context: &Context<'_>,
    service: &mut Value,
    is_port_taken: impl Fn(i64) -> bool,
    errors: &mut Errors,
) {
    let spec_path = Path::root("spec");
    let mut random = rand::rng();
    let spec = service.object("spec");
    if has_cluster_ip(spec) && !is_headless(spec) {
        let mut ips = spec.items("clusterIPs").to_vec();
        for family in spec.strings("ipFamilies").skip(ips.len()) {
            let mut ranges = addresses::ranges(context.cluster, addresses::is_ready)
                .filter(|range| families::of(range.addr()) == family);
            match ranges
                .find_map(|range| addresses::draw(range, &mut random, |ip| is_taken(context, ip)))
            {
                Some(address) => ips.push(json!(address)),
                None => errors.invalid(
                    &spec_path.child("clusterIPs"),
                    Value::Null,
                    "failed to allocate a serviceIP: range is full",
                ),
            }
        }
        if let Some(first) = ips.first() {
            spec.put("clusterIP", first.clone());
            spec.put("clusterIPs", ips);
        }
    }
    let port_range = context.cluster.node_port_range();
    let mut drawn = Held::of(service).ports;
    let ports = if gets_node_ports(service.sub("spec")) {
        service.sub("spec").items("ports").len()
    } else {
        0
    };
    for index in 0..ports {
        if service.sub("spec").items("ports")[index]
            .int("nodePort")
            .unwrap_or(0)
            > 0
        {
            continue;
        }
        let number = service.sub("spec").items("ports")[index]
            .sub("port")
            .clone();
        // another protocol on the same port shares the node port
        let sibling = service.sub("spec").items("ports").iter().find_map(|port| {
            (*port.sub("port") == number)
                .then(|| port.int("nodePort").unwrap_or(0))
                .filter(|node| *node > 0)
        });
        let taken = |port: i64| drawn.contains(&port) || is_port_taken(port);
        match sibling.or_else(|| port_range.draw(&mut random, taken)) {
            Some(node) => {
                drawn.push(node);
                service.object("spec").items_mut("ports")[index].put("nodePort", node);
            }
            None => {
                let ports = spec_path.child("ports");
                let detail = "failed to allocate a nodePort: range is full";
                errors.invalid(&ports.index(index).child("nodePort"), 0, detail);
            }
        }
    }
    let needs_port = lifecycle::needs_health_check(service.sub("spec"));
    if needs_port && service.sub("spec").int("healthCheckNodePort").unwrap_or(0) == 0 {
        let taken = |port: i64| drawn.contains(&port) || is_port_taken(port);
        match port_range.draw(&mut random, taken) {
            Some(port) => service.object("spec").put("healthCheckNodePort", port),
            None => {
                let detail = "failed to allocate a HealthCheck NodePort: range is full";
                errors.invalid(&spec_path.child("healthCheckNodePort"), 0, detail);
            }
        }
    }
}

/// Whether somebody has the address, as far as the cache knows: the claim in the store has the last
/// word.
fn is_taken(context: &Context<'_>, ip: IpAddr) -> bool {
    context
        .cluster
        .get("networking.k8s.io", "ipaddresses", "", &ip.to_string())
        .is_some()
}

/// Whether a cached service other than this one has the port in its bytes. Cheaper than parsing
/// every service, and only a hint: it may err towards taken, and the claim in the store has the
/// last word.
fn is_node_port(context: &Context<'_>, name: &str, port: i64) -> bool {
    // The end of both `nodePort` and `healthCheckNodePort`.
    let needle = format!("odePort\":{port}");
    context.cluster.list("", "services").iter().any(|entry| {
        let is_this = entry.namespace() == context.namespace && entry.name() == name;
        !is_this && mentions(&entry.to_json(), needle.as_bytes())
    })
}

/// The ports in the range of node ports that Services of other namespaces have at an address of a
/// node, as load balancers or by `externalIPs`. The proxies put a node port first, so one with such
/// a number would take their traffic.
fn ports_at_nodes(context: &Context<'_>) -> HashSet<i64> {
    let services = context.cluster.list("", "services");
    let of_nodes = LazyCell::new(|| {
        let all = context
            .cluster
            .list("", "nodes")
            .into_iter()
            .filter_map(|entry| entry.value().ok());
        all.flat_map(|it| node::ip_addresses(&it))
            .collect::<HashSet<_>>()
    });
    let (range, mut ports) = (context.cluster.node_port_range(), HashSet::new());
    let has_addresses =
        |json: &[u8]| mentions(json, b"\"externalIPs\"") || mentions(json, b"\"ingress\"");
    let others = services
        .iter()
        .filter(|entry| entry.namespace() != context.namespace && has_addresses(&entry.to_json()));
    for service in others.filter_map(|entry| entry.value().ok()) {
        let (spec, assigned) = (
            service.sub("spec"),
            service.at(&["status", "loadBalancer"]).items("ingress"),
        );
        let own = Vec::from_iter(
            spec.items("ports")
                .iter()
                .filter_map(|it| it.int("port"))
                .filter(|it| range.contains(*it)),
        );
        let mut addresses = spec
            .strings("externalIPs")
            .chain(assigned.iter().map(|it| it.text("ip")));
        if !own.is_empty()
            && addresses.any(|text| {
                text.parse()
                    .is_ok_and(|address: IpAddr| of_nodes.contains(&address))
            })
        {
            ports.extend(own);
        }
    }
    ports
}

/// Whether the bytes hold the needle, not followed by a further digit.
fn mentions(bytes: &[u8], needle: &[u8]) -> bool {
    let ends_here = |rest: &[u8]| !rest.first().is_some_and(u8::is_ascii_digit);
    bytes
        .windows(needle.len())
        .enumerate()
        .any(|(at, window)| window == needle && ends_here(&bytes[at + needle.len()..]))
}

fn invalid(context: &Context<'_>, service: &Value, errors: Vec<FieldError>) -> StatusError {
    StatusError::invalid(
        &context.kind.group,
        &context.kind.kind,
        service.sub("metadata").text("name"),
        &errors,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_found_whole() {
        assert!(mentions(br#"{"nodePort":30080}"#, br#""nodePort":30080"#));
        assert!(!mentions(br#"{"nodePort":300801}"#, br#""nodePort":30080"#));
        assert!(!mentions(br#"{"port":30080}"#, br#""nodePort":30080"#));
        assert!(mentions(
            br#"{"clusterIP":"10.0.0.1","x":1}"#,
            br#""clusterIP":"10.0.0.1""#
        ));
    }

    #[test]
    fn a_deleted_service_gives_up_what_it_held() {
        let service = json!({"spec": {"type": "NodePort", "clusterIPs": ["10.0.0.1"],
            "ports": [{"nodePort": 30001}, {"nodePort": 30001}, {"nodePort": 30002}]}});
        let keys: Vec<String> = of_delete(&service)
            .into_iter()
            .map(|extra| match extra {
                ExtraOperation::Delete { key } => key,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(
            keys,
            [
                "/registry/ipaddresses/10.0.0.1",
                "/registry/ranges/servicenodeports/30001",
                "/registry/ranges/servicenodeports/30002",
            ]
        );
        assert!(
            of_delete(&json!({"spec": {"type": "ClusterIP", "clusterIPs": ["None"]}})).is_empty()
        );
    }
}
