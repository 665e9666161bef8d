//! NetworkPolicy (networking.k8s.io/v1).

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, ips, ports, selectors};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

const TYPES: &[&str] = &["Ingress", "Egress"];
/// The lists of rules, with what each calls its peers.
const DIRECTIONS: &[(&str, &str)] = &[("ingress", "from"), ("egress", "to")];

pub fn kind() -> Kind {
    Kind::new(
        "networking.k8s.io",
        "v1",
        "NetworkPolicy",
        "networkpolicies",
    )
    .short_names(&["netpol"])
    .with_generation()
    .columns(vec![
        cells::name_column(),
        Column::new(
            "Pod-Selector",
            "string",
            "The pods that the policy is for.",
            Cell::Read(|policy, _| cells::selector(policy.at(&["spec", "podSelector"])).into()),
        ),
        cells::age_column(),
    ])
    .strategy(NetworkPolicyStrategy)
}

struct NetworkPolicyStrategy;

impl Strategy for NetworkPolicyStrategy {
    fn default(&self, policy: &mut Value) {
        let spec = policy.object("spec");
        if spec.items("policyTypes").is_empty() {
            let isolates_egress = !spec.items("egress").is_empty();
            spec.put(
                "policyTypes",
                if isolates_egress {
                    json!(TYPES)
                } else {
                    json!(["Ingress"])
                },
            );
        }
    }

    fn validate(&self, _context: &Context<'_>, policy: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (policy.sub("spec"), Path::root("spec"));
        selectors::validate(
            spec.sub("podSelector"),
            &path.child("podSelector"),
            &mut errors,
        );
        for (direction, peers) in DIRECTIONS {
            let path = path.child(direction);
            for (index, rule) in spec.items(direction).iter().enumerate() {
                let path = path.index(index);
                let ports_path = path.child("ports");
                for (index, port) in rule.items("ports").iter().enumerate() {
                    validate_port(port, &ports_path.index(index), &mut errors);
                }
                let peers_path = path.child(peers);
                for (index, peer) in rule.items(peers).iter().enumerate() {
                    validate_peer(peer, &peers_path.index(index), &mut errors);
                }
            }
        }
        validate_types(
            spec.sub("policyTypes"),
            &path.child("policyTypes"),
            &mut errors,
        );
        errors.into_vec()
    }

    fn warnings(
        &self,
        _context: &Context<'_>,
        policy: &Value,
        _old: Option<&Value>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        let spec = Path::root("spec");
        for (direction, peers) in DIRECTIONS {
            let path = spec.child(direction);
            for (index, rule) in policy.sub("spec").items(direction).iter().enumerate() {
                let (path, block_field) = (path.index(index), "ipBlock");
                let path = path.child(peers);
                for (index, peer) in rule.items(peers).iter().enumerate() {
                    let path = path.index(index);
                    let (path, block) = (path.child(block_field), peer.sub(block_field));
                    warnings.extend(ips::cidr_warning(block.text("cidr"), &path.child("cidr")));
                    let path = path.child("except");
                    let excepted = block.strings("except").enumerate();
                    warnings.extend(
                        excepted.filter_map(|(index, cidr)| {
                            ips::cidr_warning(cidr, &path.index(index))
                        }),
                    );
                }
            }
        }
        warnings
    }
}

fn validate_types(types: &Value, path: &Path, errors: &mut Errors) {
    let names = types.as_array().map_or(&[][..], Vec::as_slice);
    if names.len() > TYPES.len() {
        errors.invalid(
            path,
            types.clone(),
            "may not specify more than two policyTypes",
        );
        return;
    }
    for (index, name) in names.iter().enumerate() {
        if !TYPES.contains(&name.as_str().unwrap_or_default()) {
            errors.not_supported_in_order(&path.index(index), name.clone(), TYPES);
        }
    }
}

fn validate_port(port: &Value, path: &Path, errors: &mut Errors) {
    const PROTOCOLS: &[&str] = &["TCP", "UDP", "SCTP"];
    let protocol = port.text("protocol");
    if port.present("protocol") && !PROTOCOLS.contains(&protocol) {
        errors.not_supported_in_order(&path.child("protocol"), protocol, PROTOCOLS);
    }
    let (first, last) = (port.sub("port"), port.int("endPort"));
    let last_path = path.child("endPort");
    match (first, last) {
        (Value::Null, Some(last)) => {
            errors.invalid(
                &last_path,
                last,
                "may not be specified when `port` is not specified",
            );
        }
        (Value::String(_), Some(last)) => {
            errors.invalid(
                &last_path,
                last,
                "may not be specified when `port` is non-numeric",
            );
        }
        _ => {}
    }
    if !first.is_null() {
        ports::number_or_name(first, &path.child("port"), errors);
    }
    if let (Some(first), Some(last)) = (first.as_i64(), last) {
        if last < first {
            errors.invalid(&last_path, last, "must be greater than or equal to `port`");
        }
        ports::port_number(last, &last_path, errors);
    }
}

fn validate_peer(peer: &Value, path: &Path, errors: &mut Errors) {
    let selectors = ["podSelector", "namespaceSelector"];
    for field in selectors {
        selectors::validate(peer.sub(field), &path.child(field), errors);
    }
    let selects = selectors.iter().any(|field| peer.present(field));
    let has_block = peer.present("ipBlock");
    if has_block {
        validate_block(peer.sub("ipBlock"), &path.child("ipBlock"), errors);
    }
    if !selects && !has_block {
        errors.required(path, "must specify a peer");
    } else if selects && has_block {
        errors.forbidden(path, "may not specify both ipBlock and another peer");
    }
}

fn validate_block(block: &Value, path: &Path, errors: &mut Errors) {
    let cidr = block.text("cidr");
    if cidr.is_empty() {
        errors.required(&path.child("cidr"), "");
        return;
    }
    let Some(cidr) = ips::cidr(cidr, &path.child("cidr"), errors) else {
        return;
    };
    let path = path.child("except");
    for (index, text) in block.strings("except").enumerate() {
        let path = path.index(index);
        let Some(except) = ips::cidr(text, &path, errors) else {
            continue;
        };
        if !cidr.contains(&except.network()) || cidr.prefix_len() >= except.prefix_len() {
            errors.invalid(&path, text, "must be a strict subset of `cidr`");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_isolates_what_it_has_rules_for() {
        let table = [
            (json!({}), json!(["Ingress"])),
            (json!({"ingress": [{}]}), json!(["Ingress"])),
            (json!({"egress": [{}]}), json!(["Ingress", "Egress"])),
            (
                json!({"egress": [{}], "policyTypes": ["Egress"]}),
                json!(["Egress"]),
            ),
        ];
        for (spec, expected) in table {
            let mut policy = json!({ "spec": spec });
            NetworkPolicyStrategy.default(&mut policy);
            assert_eq!(policy["spec"]["policyTypes"], expected, "{policy}");
        }
    }

    #[test]
    fn ports_are_validated() {
        let table = [
            (json!({"protocol": "TCP", "port": 80, "endPort": 90}), ""),
            (json!({"port": "web"}), ""),
            (
                json!({"port": 90, "endPort": 80}),
                "p.endPort: Invalid value: 80: must be greater than or equal to `port`",
            ),
            (
                json!({"endPort": 80}),
                "p.endPort: Invalid value: 80: may not be specified when `port` is not specified",
            ),
            (
                json!({"port": "web", "endPort": 80}),
                "p.endPort: Invalid value: 80: may not be specified when `port` is non-numeric",
            ),
            (
                json!({"port": 0}),
                "p.port: Invalid value: 0: must be between 1 and 65535, inclusive",
            ),
            (
                json!({"protocol": "ICMP"}),
                "p.protocol: Unsupported value: \"ICMP\": supported values: \"TCP\", \"UDP\", \"SCTP\"",
            ),
        ];
        for (port, expected) in table {
            let mut errors = Errors::new();
            validate_port(&port, &Path::root("p"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(found.join("; "), expected, "{port}");
        }
    }

    #[test]
    fn peers_are_selected_or_addressed() {
        let table = [
            (json!({"podSelector": {}, "namespaceSelector": {}}), ""),
            (
                json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}),
                "",
            ),
            (json!({}), "p: Required value: must specify a peer"),
            (json!({"ipBlock": {}}), "p.ipBlock.cidr: Required value"),
            (
                json!({"podSelector": {}, "ipBlock": {"cidr": "10.0.0.0/8"}}),
                "p: Forbidden: may not specify both ipBlock and another peer",
            ),
            (
                json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/8"]}}),
                "p.ipBlock.except[0]: Invalid value: \"10.0.0.0/8\": must be a strict subset of `cidr`",
            ),
        ];
        for (peer, expected) in table {
            let mut errors = Errors::new();
            validate_peer(&peer, &Path::root("p"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(found.join("; "), expected, "{peer}");
        }
    }
}
