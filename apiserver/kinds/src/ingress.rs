//! Ingress (networking.k8s.io/v1). Controllers of their own serve them.

use std::net::IpAddr;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, ips, names, ports, references};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

const CLASS: &str = "kubernetes.io/ingress.class";
const PATH_TYPES: &[&str] = &["Exact", "ImplementationSpecific", "Prefix"];

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new("networking.k8s.io", "v1", "Ingress", "ingresses")
        .short_names(&["ing"])
        .with_generation()
        .columns(vec![
            cells::name_column(),
            column(
                "Class",
                "The name of the IngressClass whose controller serves it.",
                |ingress, _| cells::or_none(ingress.sub("spec").text("ingressClassName")),
            ),
            column(
                "Hosts",
                "The hosts that its rules are for.",
                |ingress, _| hosts(ingress.sub("spec")).into(),
            ),
            column("Address", "Where it is reached.", |ingress, _| {
                addresses(ingress).into()
            }),
            column("Ports", "The ports that it is reached at.", |ingress, _| {
                if ingress.sub("spec").items("tls").is_empty() {
                    "80".into()
                } else {
                    "80, 443".into()
                }
            }),
            cells::age_column(),
        ])
        .subresource(Subresource::status())
        .strategy(IngressStrategy)
}

fn hosts(spec: &Value) -> String {
    const SHOWN: usize = 3;
    let rules = spec.items("rules");
    let hosts: Vec<&str> = rules
        .iter()
        .map(|rule| rule.text("host"))
        .filter(|host| !host.is_empty())
        .collect();
    match hosts.len() {
        0 => "*".to_owned(),
        1..=SHOWN => hosts.join(","),
        _ => format!(
            "{} + {} more...",
            hosts[..SHOWN].join(","),
            rules.len() - SHOWN
        ),
    }
}

fn addresses(ingress: &Value) -> String {
    let points = ingress.at(&["status", "loadBalancer"]).items("ingress");
    let mut addresses: Vec<&str> = points
        .iter()
        .map(|point| {
            if point.text("ip").is_empty() {
                point.text("hostname")
            } else {
                point.text("ip")
            }
        })
        .filter(|address| !address.is_empty())
        .collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.join(",")
}

struct IngressStrategy;

impl Strategy for IngressStrategy {
    fn prepare_for_create(&self, _context: &Context<'_>, ingress: &mut Value) {
        ingress.put("status", json!({ "loadBalancer": {} }));
    }

    fn validate(&self, _context: &Context<'_>, ingress: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (metadata, spec) = (ingress.sub("metadata"), ingress.sub("spec"));
        validate_spec(spec, &Path::root("spec"), &mut errors);
        let annotation = metadata.sub("annotations").text(CLASS);
        let class = spec.text("ingressClassName");
        if metadata.text("resourceVersion").is_empty()
            && ![annotation, class].contains(&"")
            && annotation != class
        {
            let detail = "must match `ingressClassName` when both are specified";
            errors.invalid(&Path::root("annotations").child(CLASS), annotation, detail);
        }
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        ingress: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (status, path) = (ingress.sub("status"), Path::root("status"));
        let balancer = path.child("loadBalancer");
        let path = balancer.child("ingress");
        for (index, point) in status
            .sub("loadBalancer")
            .items("ingress")
            .iter()
            .enumerate()
        {
            let path = path.index(index);
            let (address, host) = (point.text("ip"), point.text("hostname"));
            if !address.is_empty() {
                ips::ip(address, &path.child("ip"), &mut errors);
            }
            if !host.is_empty() {
                let path = path.child("hostname");
                errors.messages(&path, host, names::dns1123_subdomain(host));
                no_address(host, &path, &mut errors);
            }
        }
        errors.into_vec()
    }

    fn warnings(
        &self,
        _context: &Context<'_>,
        ingress: &Value,
        old: Option<&Value>,
    ) -> Vec<String> {
        let is_used = old.is_none()
            && !ingress.sub("spec").present("ingressClassName")
            && ingress.at(&["metadata", "annotations"]).present(CLASS);
        let text = || {
            format!(
                "annotation {CLASS:?} is deprecated, please use 'spec.ingressClassName' instead"
            )
        };
        is_used.then(text).into_iter().collect()
    }
}

fn no_address(host: &str, path: &Path, errors: &mut Errors) {
    if host.parse::<IpAddr>().is_ok() {
        errors.invalid(path, host, "must be a DNS name, not an IP address");
    }
}

fn validate_host(host: &str, path: &Path, errors: &mut Errors) {
    let rule = if host.contains('*') {
        names::wildcard_subdomain
    } else {
        names::dns1123_subdomain
    };
    errors.messages(path, host, rule(host));
}

fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    let rules = spec.items("rules");
    if rules.is_empty() && !spec.present("defaultBackend") {
        errors.invalid(
            path,
            spec.sub("rules").clone(),
            "either `defaultBackend` or `rules` must be specified",
        );
    }
    if spec.present("defaultBackend") {
        validate_backend(
            spec.sub("defaultBackend"),
            &path.child("defaultBackend"),
            errors,
        );
    }
    let rules_path = path.child("rules");
    for (index, rule) in rules.iter().enumerate() {
        let path = rules_path.index(index);
        let host = rule.text("host");
        if !host.is_empty() {
            no_address(host, &path.child("host"), errors);
            validate_host(host, &path.child("host"), errors);
        }
        if !rule.present("http") {
            continue;
        }
        let (paths, http_path) = (rule.sub("http").items("paths"), path.child("http"));
        let paths_path = http_path.child("paths");
        if paths.is_empty() {
            errors.required(&paths_path, "");
        }
        for (index, entry) in paths.iter().enumerate() {
            validate_path(entry, &paths_path.index(index), errors);
        }
    }
    let tls_path = path.child("tls");
    for (index, tls) in spec.items("tls").iter().enumerate() {
        let path = tls_path.index(index);
        let hosts_path = path.child("hosts");
        for (index, host) in tls.strings("hosts").enumerate() {
            validate_host(host, &hosts_path.index(index), errors);
        }
        let secret = tls.text("secretName");
        if !secret.is_empty() {
            errors.messages(
                &path.child("secretName"),
                secret,
                names::dns1123_subdomain(secret),
            );
        }
    }
    if spec.present("ingressClassName") {
        let class = spec.text("ingressClassName");
        errors.messages(
            &path.child("ingressClassName"),
            class,
            names::dns1123_subdomain(class),
        );
    }
}

fn validate_path(entry: &Value, path: &Path, errors: &mut Errors) {
    const SEQUENCES: &[&str] = &["//", "/./", "/../", "%2f", "%2F"];
    const ENDS: &[&str] = &["/..", "/."];
    let (kind, value, value_path) = (
        entry.text("pathType"),
        entry.text("path"),
        path.child("path"),
    );
    if !entry.present("pathType") {
        errors.required(&path.child("pathType"), "pathType must be specified");
        return;
    }
    let is_literal = matches!(kind, "Exact" | "Prefix");
    if !PATH_TYPES.contains(&kind) {
        errors.not_supported(&path.child("pathType"), kind, PATH_TYPES);
    } else if !value.starts_with('/') && (is_literal || !value.is_empty()) {
        errors.invalid(&value_path, value, "must be an absolute path");
    }
    if is_literal {
        for sequence in SEQUENCES
            .iter()
            .filter(|sequence| value.contains(**sequence))
        {
            errors.invalid(&value_path, value, format!("must not contain '{sequence}'"));
        }
        for end in ENDS.iter().filter(|end| value.ends_with(**end)) {
            errors.invalid(&value_path, value, format!("cannot end with '{end}'"));
        }
    }
    validate_backend(entry.sub("backend"), &path.child("backend"), errors);
}

fn validate_backend(backend: &Value, path: &Path, errors: &mut Errors) {
    let (service, resource) = (backend.sub("service"), backend.sub("resource"));
    match (service.is_null(), resource.is_null()) {
        (false, false) => errors.invalid(path, "", "cannot set both resource and service backends"),
        (true, true) => errors.invalid(path, "", "resource or service backend is required"),
        (true, false) => references::local(resource, &path.child("resource"), errors),
        (false, true) => {
            let service_path = path.child("service");
            let (name, port, port_path) = (
                service.text("name"),
                service.sub("port"),
                service_path.child("port"),
            );
            if name.is_empty() {
                errors.required(&service_path.child("name"), "");
            } else {
                errors.messages(
                    &service_path.child("name"),
                    name,
                    names::dns1123_label(name),
                );
            }
            match (port.text("name"), port.int("number").unwrap_or(0)) {
                ("", 0) => errors.required(path, "port name or number is required"),
                ("", number) => ports::port_number(number, &port_path.child("number"), errors),
                (name, 0) => {
                    errors.messages(&port_path.child("name"), name, names::port_name(name))
                }
                _ => errors.invalid(path, "", "cannot set both port name & port number"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ingresses_are_validated() {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let rule = |host: &str, path: &str| json!({"rules": [{"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}}]});
        let table = [
            (rule("a.example.com", "/"), ""),
            (rule("*.example.com", "/"), ""),
            (
                json!({}),
                "either `defaultBackend` or `rules` must be specified",
            ),
            (
                rule("10.0.0.1", "/"),
                "must be a DNS name, not an IP address",
            ),
            (
                rule("a.*.com", "/"),
                "a wildcard DNS-1123 subdomain must start with '*.'",
            ),
            (
                rule("a", "x"),
                "spec.rules[0].http.paths[0].path: Invalid value: \"x\": must be an absolute path",
            ),
            (rule("a", "/a/../b"), "must not contain '/../'"),
            (
                json!({"defaultBackend": {}}),
                "resource or service backend is required",
            ),
            (
                json!({"defaultBackend": {"service": {"name": "web"}}}),
                "spec.defaultBackend: Required value: port name or number is required",
            ),
        ];
        for (spec, expected) in table {
            let mut errors = Errors::new();
            validate_spec(&spec, &Path::root("spec"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }

    #[test]
    fn three_hosts_are_shown() {
        let rules = |count: usize| json!({"rules": (0..count).map(|n| json!({"host": format!("h{n}")})).collect::<Vec<_>>()});
        assert_eq!(hosts(&rules(0)), "*");
        assert_eq!(hosts(&rules(3)), "h0,h1,h2");
        assert_eq!(hosts(&rules(5)), "h0,h1,h2 + 2 more...");
    }
}
