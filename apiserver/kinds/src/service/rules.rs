//! The rules of a Service.

use std::collections::HashSet;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, ips, meta, names, ports};
use serde_json::Value;

use super::families;
use super::holdings::is_headless;
use super::lifecycle::needs_health_check;

const TYPES: &[&str] = &["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"];
const TRAFFIC: &[&str] = &["Cluster", "Local"];
const MAX_AFFINITY_SECONDS: i64 = 86_400;

pub fn validate(service: &Value, errors: &mut Errors) {
    let (spec, path) = (service.sub("spec"), Path::root("spec"));
    let kind = spec.text("type");
    if spec.items("ports").is_empty() && !is_headless(spec) && kind != "ExternalName" {
        errors.required(&path.child("ports"), "");
    }
    match kind {
        "LoadBalancer" | "NodePort" if is_headless(spec) => {
            let ips = path.child("clusterIPs");
            errors.invalid(
                &ips.index(0),
                "None",
                format!("may not be set to 'None' for {kind} services"),
            );
        }
        "ExternalName" => validate_external_name(spec, &path, errors),
        _ => {}
    }
    validate_ports(spec, &path, errors);
    meta::labels(spec.sub("selector"), &path.child("selector"), errors);
    validate_affinity(spec, &path, errors);
    if kind != "ExternalName" {
        families::validate(spec, &path, errors);
    }
    let externals = path.child("externalIPs");
    for (index, address) in spec.strings("externalIPs").enumerate() {
        ips::reachable_ip(address, &externals.index(index), errors);
    }
    errors.one_of(&path.child("type"), kind, TYPES);
    validate_source_ranges(spec, &path, errors);
    validate_annotations(service, errors);
    if spec.present("allocateLoadBalancerNodePorts") && kind != "LoadBalancer" {
        let detail = "may only be used when `type` is 'LoadBalancer'";
        errors.forbidden(&path.child("allocateLoadBalancerNodePorts"), detail);
    }
    if spec.present("loadBalancerClass") {
        let class = spec.text("loadBalancerClass");
        if kind != "LoadBalancer" {
            let detail = "may only be used when `type` is 'LoadBalancer'";
            errors.forbidden(&path.child("loadBalancerClass"), detail);
        }
        errors.messages(
            &path.child("loadBalancerClass"),
            class,
            names::qualified_name(class),
        );
    }
    validate_traffic(spec, kind, &path, errors);
}

fn validate_annotations(service: &Value, errors: &mut Errors) {
    const MODE: &str = "service.kubernetes.io/topology-mode";
    const HINTS: &str = "service.kubernetes.io/topology-aware-hints";
    const RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
    let (annotations, spec, metadata) = (
        service.at(&["metadata", "annotations"]),
        service.sub("spec"),
        Path::root("metadata"),
    );
    let path = metadata.child("annotations");
    if annotations.present(MODE)
        && annotations.present(HINTS)
        && annotations.text(MODE) != annotations.text(HINTS)
    {
        errors.invalid(
            &path.key(MODE),
            annotations.text(MODE),
            format!("must match annotations[{HINTS}] when both are specified"),
        );
    }
    if annotations.present(RANGES) && spec.items("loadBalancerSourceRanges").is_empty() {
        if spec.text("type") != "LoadBalancer" {
            errors.forbidden(
                &path.key(RANGES),
                "may only be used when `type` is 'LoadBalancer'",
            );
        }
        let ranges = annotations.text(RANGES).trim();
        for range in ranges.split(',').filter(|_| !ranges.is_empty()) {
            ips::cidr(range.trim(), &path.key(RANGES), errors);
        }
    }
}

fn validate_external_name(spec: &Value, path: &Path, errors: &mut Errors) {
    for field in ["clusterIPs", "ipFamilies"] {
        if !spec.items(field).is_empty() {
            errors.forbidden(
                &path.child(field),
                "may not be set for ExternalName services",
            );
        }
    }
    if spec.present("ipFamilyPolicy") {
        errors.forbidden(
            &path.child("ipFamilyPolicy"),
            "may not be set for ExternalName services",
        );
    }
    let name = spec.text("externalName");
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.is_empty() {
        errors.required(&path.child("externalName"), "");
    } else {
        errors.messages(
            &path.child("externalName"),
            name,
            names::dns1123_subdomain(name),
        );
    }
}

fn validate_ports(spec: &Value, path: &Path, errors: &mut Errors) {
    let all = spec.items("ports");
    let list = path.child("ports");
    let (mut known_names, mut pairs, mut node_pairs) =
        (HashSet::new(), HashSet::new(), HashSet::new());
    for (index, port) in all.iter().enumerate() {
        let path = list.index(index);
        let (name, number) = (port.text("name"), port.int("port").unwrap_or(0));
        let protocol = port.text("protocol");
        if name.is_empty() {
            if all.len() > 1 {
                errors.required(&path.child("name"), "");
            }
        } else {
            errors.messages(&path.child("name"), name, names::dns1123_label(name));
            if !known_names.insert(name) {
                errors.duplicate(&path.child("name"), name);
            }
        }
        ports::port_number(number, &path.child("port"), errors);
        errors.one_of(&path.child("protocol"), protocol, ports::PROTOCOLS);
        ports::number_or_name(port.sub("targetPort"), &path.child("targetPort"), errors);
        if port.present("appProtocol") {
            let application = port.text("appProtocol");
            errors.messages(
                &path.child("appProtocol"),
                application,
                names::qualified_name(application),
            );
        }
        let node_port = port.int("nodePort").unwrap_or(0);
        if node_port != 0 {
            if spec.text("type") == "ClusterIP" {
                errors.forbidden(
                    &path.child("nodePort"),
                    "may not be used when `type` is 'ClusterIP'",
                );
            }
            if !node_pairs.insert((protocol, node_port)) {
                errors.duplicate(&path.child("nodePort"), node_port);
            }
        }
        if !pairs.insert((protocol, number)) {
            errors.duplicate(
                &path,
                serde_json::json!({ "protocol": protocol, "port": number }),
            );
        }
    }
}

fn validate_affinity(spec: &Value, path: &Path, errors: &mut Errors) {
    let affinity = spec.text("sessionAffinity");
    errors.one_of(
        &path.child("sessionAffinity"),
        affinity,
        &["ClientIP", "None"],
    );
    let config = spec.sub("sessionAffinityConfig");
    let config_path = path.child("sessionAffinityConfig");
    if affinity == "None" && !config.is_null() {
        errors.forbidden(
            &config_path,
            "must not be set when session affinity is None",
        );
    }
    if affinity != "ClientIP" {
        return;
    }
    let missing = "when session affinity type is ClientIP";
    let client_path = config_path.child("clientIP");
    let seconds_path = client_path.child("timeoutSeconds");
    if config.is_null() {
        errors.required(&config_path, missing);
    } else if !config.present("clientIP") {
        errors.required(&client_path, missing);
    } else {
        match config.sub("clientIP").int("timeoutSeconds") {
            None => errors.required(&seconds_path, missing),
            Some(seconds) if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) => errors.invalid(
                &seconds_path,
                seconds,
                format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}"),
            ),
            Some(_) => {}
        }
    }
}

fn validate_source_ranges(spec: &Value, path: &Path, errors: &mut Errors) {
    let path = path.child("LoadBalancerSourceRanges");
    if !spec.items("loadBalancerSourceRanges").is_empty() && spec.text("type") != "LoadBalancer" {
        errors.forbidden(&path, "may only be used when `type` is 'LoadBalancer'");
    }
    for (index, range) in spec.strings("loadBalancerSourceRanges").enumerate() {
        ips::cidr(range.trim(), &path.index(index), errors);
    }
}

fn validate_traffic(spec: &Value, kind: &str, path: &Path, errors: &mut Errors) {
    let external = spec.text("externalTrafficPolicy");
    let has_external_ips = kind == "ClusterIP" && !spec.items("externalIPs").is_empty();
    if !matches!(kind, "NodePort" | "LoadBalancer") && !has_external_ips {
        if !external.is_empty() {
            let detail = "may only be set for externally-accessible services";
            errors.invalid(&path.child("externalTrafficPolicy"), external, detail);
        }
    } else if external.is_empty() {
        if !has_external_ips {
            errors.required(&path.child("externalTrafficPolicy"), "");
        }
    } else if !TRAFFIC.contains(&external) {
        errors.not_supported(&path.child("externalTrafficPolicy"), external, TRAFFIC);
    }
    let health = spec.int("healthCheckNodePort").unwrap_or(0);
    if health != 0 && !needs_health_check(spec) {
        let detail =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.invalid(&path.child("healthCheckNodePort"), health, detail);
    } else if health != 0 {
        ports::port_number(health, &path.child("healthCheckNodePort"), errors);
    }
    if spec.present("internalTrafficPolicy") {
        let internal = spec.text("internalTrafficPolicy");
        if !TRAFFIC.contains(&internal) {
            errors.not_supported(&path.child("internalTrafficPolicy"), internal, TRAFFIC);
        }
    }
    const DISTRIBUTIONS: &[&str] = &["PreferClose", "PreferSameNode", "PreferSameZone"];
    if spec.present("trafficDistribution")
        && !DISTRIBUTIONS.contains(&spec.text("trafficDistribution"))
    {
        errors.not_supported(
            &path.child("trafficDistribution"),
            spec.text("trafficDistribution"),
            DISTRIBUTIONS,
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn good() -> Value {
        json!({"type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
            "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}]})
    }

    fn errors_of(change: fn(&mut Value)) -> Vec<String> {
        let mut spec = good();
        change(&mut spec);
        let mut errors = Errors::new();
        validate(&json!({ "spec": spec }), &mut errors);
        errors.into_vec().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn services_are_validated() {
        type Change = fn(&mut Value);
        let table: Vec<(Change, &[&str])> = vec![
            (|_| {}, &[]),
            (
                |spec| spec["ports"] = json!([]),
                &["spec.ports: Required value"],
            ),
            (
                |spec| spec["ports"][0]["port"] = json!(70000),
                &[
                    "spec.ports[0].port: Invalid value: 70000: must be between 1 and 65535, inclusive",
                ],
            ),
            (
                |spec| spec["type"] = json!("Nope"),
                &[
                    "spec.type: Unsupported value: \"Nope\": supported values: \"ClusterIP\", \"ExternalName\", \"LoadBalancer\", \"NodePort\"",
                ],
            ),
            (
                |spec| spec["ports"][0]["nodePort"] = json!(30000),
                &["spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'"],
            ),
            (
                |spec| {
                    spec["ports"] = json!([{"name": "a", "port": 80, "protocol": "TCP", "targetPort": 1},
                        {"name": "a", "port": 80, "protocol": "TCP", "targetPort": 1}]);
                },
                &[
                    "spec.ports[1].name: Duplicate value: \"a\"",
                    "spec.ports[1]: Duplicate value: {\"protocol\":\"TCP\",\"port\":80}",
                ],
            ),
            (
                |spec| {
                    spec["clusterIP"] = json!("x");
                    spec["clusterIPs"] = json!(["x"]);
                },
                &[
                    "spec.clusterIPs[0]: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
                ],
            ),
            (
                |spec| spec["externalTrafficPolicy"] = json!("Local"),
                &[
                    "spec.externalTrafficPolicy: Invalid value: \"Local\": may only be set for externally-accessible services",
                ],
            ),
        ];
        for (change, expected) in table {
            assert_eq!(errors_of(change), expected);
        }
    }
}
