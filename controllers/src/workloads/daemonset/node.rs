//! Whether a DaemonSet's pod belongs on a node, and how it is made for it.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec, PodTemplateSpec, Taint,
    Toleration,
};
use keelson_client::placement;

use crate::objects::{Pod, meta};
use crate::workloads::podcontrol::{NewPod, new_pod};
use crate::workloads::revisions;

const GENERATION: &str = "deprecated.daemonset.template.generation";
const GENERATION_OF_POD: &str = "pod-template-generation";
const FIELD: &str = "metadata.name";

/// Taints that say how a node is, and do not keep daemons away. The last one only does not if they
/// use the node's network.
const TOLERATED: [(&str, &str); 7] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
    ("node.kubernetes.io/network-unavailable", "NoSchedule"),
];

/// What a node is to a DaemonSet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    Runs,
    /// No pod is put there any more, but one that is there stays.
    Keeps,
    Refuses,
}

fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut all = spec.tolerations.clone().unwrap_or_default();
    let count = if spec.host_network == Some(true) {
        TOLERATED.len()
    } else {
        TOLERATED.len() - 1
    };
    for (key, effect) in &TOLERATED[..count] {
        let added = Toleration {
            key: Some((*key).to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some((*effect).to_owned()),
            ..Default::default()
        };
        all.retain(|one| {
            (&one.key, &one.operator, &one.effect) != (&added.key, &added.operator, &added.effect)
        });
        all.push(added);
    }
    all
}

pub fn evaluate(template: &PodTemplateSpec, node: &Node) -> Verdict {
    let Some(spec) = template.spec.as_ref() else {
        return Verdict::Refuses;
    };
    let name = meta::name(&node.metadata);
    let names_another = spec
        .node_name
        .as_deref()
        .is_some_and(|wanted| !wanted.is_empty() && wanted != name);
    let label = |key: &str| meta::label(&node.metadata, key);
    let fits_selector = spec
        .node_selector
        .iter()
        .flatten()
        .all(|(key, value)| label(key) == Some(value));
    let required = spec
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.node_affinity.as_ref())
        .and_then(|affinity| {
            affinity
                .required_during_scheduling_ignored_during_execution
                .as_ref()
        });
    let fits_affinity = required.is_none_or(|required| {
        required
            .node_selector_terms
            .iter()
            .any(|term| placement::matches_term(term, Some(name), label))
    });
    if names_another || !fits_selector || !fits_affinity {
        return Verdict::Refuses;
    }
    let tolerations = tolerations(spec);
    let taints = node
        .spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default();
    let is_borne = |taint: &Taint| {
        tolerations
            .iter()
            .any(|toleration| placement::tolerates(toleration, taint))
    };
    let bears = |effects: &[&str]| {
        taints
            .iter()
            .all(|taint| !effects.contains(&taint.effect.as_str()) || is_borne(taint))
    };
    if !bears(&["NoExecute"]) {
        Verdict::Refuses
    } else if !bears(&["NoSchedule"]) {
        Verdict::Keeps
    } else {
        Verdict::Runs
    }
}

/// The node that a pod is on, or is made for and waits to be bound to.
pub fn of_pod(pod: &Pod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    if let Some(name) = spec.node_name.as_deref().filter(|name| !name.is_empty()) {
        return Some(name);
    }
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?
        .node_selector_terms;
    let fields = terms
        .iter()
        .flat_map(|term| term.match_fields.iter().flatten());
    fields
        .filter(|field| field.key == FIELD && field.operator == "In")
        .find_map(|field| match field.values.as_deref() {
            Some([name]) => Some(name.as_str()),
            _ => None,
        })
}

/// The DaemonSet's pod for a node. The scheduler binds it; its affinity leaves no other node to
/// choose.
pub fn pod(set: &DaemonSet, template: &PodTemplateSpec, hash: &str, node: &str) -> Arc<NewPod> {
    let mut pod = new_pod(template, set);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(revisions::OF_POD.to_owned(), hash.to_owned());
    if let Some(generation) = meta::annotation(&set.metadata, GENERATION) {
        labels.insert(GENERATION_OF_POD.to_owned(), generation.to_owned());
    }
    let spec = pod.spec.get_or_insert_default();
    spec.tolerations = Some(tolerations(spec));
    let name = NodeSelectorRequirement {
        key: FIELD.to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm {
        match_fields: Some(vec![name]),
        match_expressions: None,
    };
    let affinity = spec
        .affinity
        .get_or_insert_default()
        .node_affinity
        .get_or_insert_default();
    // What else was required of a node was evaluated when this one was chosen.
    affinity.required_during_scheduling_ignored_during_execution = Some(NodeSelector {
        node_selector_terms: vec![term],
    });
    Arc::new(pod)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Affinity;
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    fn template(change: impl Fn(&mut PodSpec)) -> PodTemplateSpec {
        let mut spec = PodSpec::default();
        change(&mut spec);
        PodTemplateSpec {
            metadata: None,
            spec: Some(spec),
        }
    }

    fn node(taints: &[(&str, &str)]) -> Node {
        let taints = Vec::from_iter(
            taints
                .iter()
                .map(|(key, effect)| json!({"key": key, "effect": effect})),
        );
        object(
            json!({"metadata": {"name": "n1", "labels": {"disk": "ssd"}}, "spec": {"taints": taints}}),
        )
    }

    #[test]
    fn nodes_are_evaluated() {
        let selecting = |disk: &'static str| {
            template(move |spec| {
                spec.node_selector = Some([("disk".to_owned(), disk.to_owned())].into())
            })
        };
        let any = || template(|_| {});
        let on_host = || template(|spec| spec.host_network = Some(true));
        let offline = "node.kubernetes.io/network-unavailable";
        type Taints<'a> = &'a [(&'a str, &'a str)];
        let table: [(PodTemplateSpec, Taints<'_>, Verdict); 9] = [
            (any(), &[], Verdict::Runs),
            (selecting("ssd"), &[], Verdict::Runs),
            (selecting("hdd"), &[], Verdict::Refuses),
            (
                template(|spec| spec.node_name = Some("n2".into())),
                &[],
                Verdict::Refuses,
            ),
            (
                any(),
                &[("node.kubernetes.io/unschedulable", "NoSchedule")],
                Verdict::Runs,
            ),
            (any(), &[("dedicated", "NoSchedule")], Verdict::Keeps),
            (any(), &[("dedicated", "NoExecute")], Verdict::Refuses),
            (any(), &[(offline, "NoSchedule")], Verdict::Keeps),
            (on_host(), &[(offline, "NoSchedule")], Verdict::Runs),
        ];
        for (template, taints, expected) in table {
            assert_eq!(
                evaluate(&template, &node(taints)),
                expected,
                "{taints:?} {:?}",
                template.spec
            );
        }
    }

    #[test]
    fn a_pod_is_made_for_one_node() {
        let template = template(|spec| spec.affinity = Some(Affinity::default()));
        let pod = pod(&DaemonSet::default(), &template, "abc", "n1");
        let pod: Pod = serde_json::from_value(serde_json::json!(*pod)).expect("a pod");
        assert_eq!(of_pod(&pod), Some("n1"));
        let tolerations = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.tolerations.as_ref())
            .map(|all| all.len());
        assert_eq!(tolerations, Some(TOLERATED.len() - 1));
    }
}
