//! The Services in kube-system that look for the pods of components, as those of the chart
//! kube-prometheus-stack do. Pure.
//!
//! Components are no pods here, so each such Service gets copies of the slices that list the
//! component's metrics ports.

use apiserver_validation::fields::Fields;
use serde_json::{Value, json};

const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label of kubeadm's pods for each component. Its value is also the name of our Service. The
/// chart asks etcd in plain HTTP, which the store does not offer, so that Service stays empty.
const LABELS: [(&str, &str); 4] = [
    ("component", "kube-controller-manager"),
    ("component", "kube-scheduler"),
    ("k8s-app", "kube-dns"),
    ("k8s-app", "kube-proxy"),
];

/// Returns the slices for a Service, which are made from the components' `own`.
pub(super) fn copies(service: &Value, own: &[Value]) -> Vec<Value> {
    let (name, spec) = (service.sub("metadata").text("name"), service.sub("spec"));
    let selected = LABELS
        .iter()
        .find(|(key, value)| spec["selector"] == json!({ *key: value }));
    // A Service with an address or with more ports is for something else than metrics.
    let (Some((_, component)), "None", [port]) =
        (selected, spec.text("clusterIP"), spec.items("ports"))
    else {
        return Vec::new();
    };
    let of_component = own
        .iter()
        .filter(|slice| slice["metadata"]["labels"][SERVICE_NAME] == *component);
    let copy = |slice: &Value| {
        let mut copy = slice.clone();
        copy["metadata"]["name"] = format!("{name}-{}", slice.sub("metadata").text("name")).into();
        copy["metadata"]["labels"][SERVICE_NAME] = name.into();
        copy["ports"][0]["name"] = port.text("name").into();
        copy
    };
    of_component
        .filter(|_| name != *component)
        .map(copy)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_headless_service_with_one_port_and_kubeadms_selector_gets_copies() {
        let own = ["kube-dns", "etcd"].map(|name| {
            let metadata = json!({ "name": format!("{name}-0"), "labels": { SERVICE_NAME: name } });
            json!({ "metadata": metadata, "ports": [{ "name": "metrics", "port": 9153 }] })
        });
        let copies = |selector: Value, address: &str| {
            let spec = json!({ "selector": selector, "clusterIP": address, "ports": [{ "name": "http-metrics" }] });
            copies(
                &json!({ "metadata": { "name": "stack" }, "spec": spec }),
                &own,
            )
        };
        let metadata = json!({ "name": "stack-kube-dns-0", "labels": { SERVICE_NAME: "stack" } });
        let expected =
            json!({ "metadata": metadata, "ports": [{ "name": "http-metrics", "port": 9153 }] });
        assert_eq!(copies(json!({ "k8s-app": "kube-dns" }), "None"), [expected]);
        assert!(copies(json!({ "k8s-app": "kube-dns" }), "10.96.0.10").is_empty());
        assert!(copies(json!({ "k8s-app": "kube-dns", "team": "a" }), "None").is_empty());
        assert!(copies(json!({ "component": "etcd" }), "None").is_empty());
    }
}
