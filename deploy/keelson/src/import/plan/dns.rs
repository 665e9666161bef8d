//! Carries over what CoreDNS knows beside the cluster's Services, and finds what it cannot.

use std::collections::BTreeMap;

use keelson_corefile::{NAME, NAMESPACE};
use keelson_objects::meta;
use serde_json::json;

use super::Target;
use crate::import::object::{self, Object, text};
use crate::import::report::{Report, some_of};

/// The key of `coredns-custom` that gets the names of the nodes.
const NODE_HOSTS: &str = "imported-nodes.override";
/// The first words of the lines that k3s and kubeadm write, and of those that change no response.
const USUAL: &str = ".:53 } cache disable errors fallthrough health kubernetes lameduck loadbalance \
    log loop max_concurrent pods prometheus ready reload ttl";
const USUAL_LINES: [&str; 3] = [
    "forward . /etc/resolv.conf",
    "hosts /etc/coredns/NodeHosts",
    "import /etc/coredns/custom/",
];

pub fn carry_over(objects: &mut Vec<Object>, target: &Target<'_>, report: &mut Report) {
    let custom_key = format!("{NAMESPACE}/{NAME}");
    if let Some(custom) = object::find(objects, "configmaps", &custom_key) {
        let data: BTreeMap<String, String> =
            serde_json::from_value(custom["data"].clone()).unwrap_or_default();
        let (_, problems) = keelson_corefile::read(&data, &[]);
        for problem in problems.iter().filter(|problem| !problem.is_harmless) {
            report.lose("dns", format!("In the ConfigMap {NAME}: {problem}"));
        }
    }
    let Some(coredns) = object::find(objects, "configmaps", "kube-system/coredns").cloned() else {
        return;
    };
    let lines = text(&coredns, "/data/Corefile").lines().map(str::trim);
    let own = Vec::from_iter(
        lines
            .filter(|line| !is_usual(line))
            .map(|line| format!("`{line}`")),
    );
    if !own.is_empty() {
        let advice = format!("Write them in the ConfigMap {NAME} too");
        report.lose(
            "dns",
            format!("These lines of the Corefile: {}. {advice}.", some_of(&own)),
        );
    }
    let hosts = text(&coredns, "/data/NodeHosts").trim();
    if hosts.is_empty() || target.is_new_machine {
        return;
    }
    let block = format!("hosts {{\n{hosts}\nfallthrough\n}}\n");
    let is_custom = |it: &&mut Object| it.is("configmaps") && meta::key(&it.value) == custom_key;
    if let Some(custom) = objects.iter_mut().find(is_custom) {
        custom.value["data"][NODE_HOSTS] = block.into();
    } else {
        // The ConfigMap of k3s goes with its Addon, so its UID is free.
        let metadata = json!({
            "namespace": NAMESPACE, "name": NAME, "uid": meta::uid(&coredns),
            "creationTimestamp": meta::creation_timestamp(&coredns),
        });
        objects.push(Object {
            resource: "configmaps".to_owned(),
            value: json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { NODE_HOSTS: block } }),
        });
    }
    report.kept.push(format!(
        "The names of today's nodes in the cluster's DNS, by the ConfigMap {NAME}"
    ));
}

fn is_usual(line: &str) -> bool {
    let first = line.split_whitespace().next().unwrap_or("#");
    first.starts_with('#')
        || USUAL.split(' ').any(|word| word == first)
        || USUAL_LINES.iter().any(|start| line.starts_with(start))
}
