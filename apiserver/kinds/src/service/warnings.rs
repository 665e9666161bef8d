//! What is allowed in a Service and yet does nothing, or not for much longer.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Path, ips};
use serde_json::Value;

type Applies = fn(&Value) -> bool;

const OF_SPEC: [(Applies, &str); 7] = [
    (
        |spec| has_external_ips(spec) && !is_headless(spec) && !is_alias(spec),
        "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
    ),
    (
        |spec| is_headless(spec) && !spec.text("loadBalancerIP").is_empty(),
        "spec.loadBalancerIP is ignored for headless services",
    ),
    (
        |spec| is_headless(spec) && has_external_ips(spec),
        "spec.externalIPs is ignored for headless services",
    ),
    (
        |spec| is_headless(spec) && spec.text("sessionAffinity") == "ClientIP",
        "spec.SessionAffinity is ignored for headless services",
    ),
    (
        |spec| is_alias(spec) && has_external_ips(spec),
        r#"spec.externalIPs is ignored when spec.type is "ExternalName""#,
    ),
    (
        |spec| !is_alias(spec) && !spec.text("externalName").is_empty(),
        r#"spec.externalName is ignored when spec.type is not "ExternalName""#,
    ),
    (
        |spec| spec.text("trafficDistribution") == "PreferClose",
        r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#,
    ),
];
const HINTS: &str = "service.kubernetes.io/topology-aware-hints";

fn is_headless(spec: &Value) -> bool {
    spec.text("clusterIP") == "None"
}

fn is_alias(spec: &Value) -> bool {
    spec.text("type") == "ExternalName"
}

fn has_external_ips(spec: &Value) -> bool {
    !spec.items("externalIPs").is_empty()
}

pub fn of(service: &Value) -> Vec<String> {
    let (spec, path) = (service.sub("spec"), Path::root("spec"));
    let mut warnings = Vec::new();
    if service.at(&["metadata", "annotations"]).present(HINTS) {
        warnings
            .push(format!("annotation {HINTS} is deprecated, please use service.kubernetes.io/topology-mode instead"));
    }
    let mut each = |field: &str, validate: fn(&str, &Path) -> Option<String>| {
        let path = path.child(field);
        warnings.extend(
            spec.strings(field)
                .enumerate()
                .filter_map(|(index, text)| validate(text, &path.index(index))),
        );
    };
    each("clusterIPs", ips::ip_warning);
    each("externalIPs", ips::ip_warning);
    each("loadBalancerSourceRanges", ips::cidr_warning);
    warnings.extend(ips::ip_warning(
        spec.text("loadBalancerIP"),
        &path.child("loadBalancerIP"),
    ));
    warnings.extend(
        OF_SPEC
            .iter()
            .filter(|(applies, _)| applies(spec))
            .map(|(_, text)| (*text).to_owned()),
    );
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_does_nothing_is_told() {
        let told = |spec: Value| of(&json!({ "spec": spec }));
        assert!(told(json!({"clusterIP": "10.96.0.7", "sessionAffinity": "ClientIP"})).is_empty());
        assert_eq!(
            told(json!({"clusterIP": "None", "externalIPs": ["192.0.2.1"]})),
            ["spec.externalIPs is ignored for headless services"]
        );
    }
}
