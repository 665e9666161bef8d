use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy};
use k8s_openapi::api::core::v1::{Node, NodeSpec, Taint};
use serde_json::json;

use super::super::status::status;
use super::*;
use crate::objects::fixtures::{ago, at, now, object, readiness};
use crate::objects::meta;
use crate::workloads::revisions;

/// A node in one word: its name, behind it `~` if it takes no more pods, `!` if it has to be left.
fn node(word: &str) -> Arc<Node> {
    let name = word.trim_end_matches(['~', '!']);
    let effect = match word.strip_prefix(name) {
        Some("~") => Some("NoSchedule"),
        Some("!") => Some("NoExecute"),
        _ => None,
    };
    let taint = |effect: &str| Taint {
        key: "closed".into(),
        effect: effect.to_owned(),
        ..Default::default()
    };
    let mut node = Node::default();
    node.metadata.name = Some(name.to_owned());
    node.spec = Some(NodeSpec {
        taints: effect.map(|effect| vec![taint(effect)]),
        ..Default::default()
    });
    Arc::new(node)
}

/// A pod in one word: its node, its revision (`x` old, `y` new), and its state: `+` available, `.`
/// not ready, `-` leaving, `!` failed. Later ones are younger.
fn pod(index: usize, word: &str) -> Arc<Pod> {
    let (rest, state) = word.split_at(word.len() - 1);
    let (node, hash) = rest.split_at(rest.len() - 1);
    let (created, deleted) = (
        meta::time(at(1000 + index as i64)),
        (state == "-").then(|| ago(0)),
    );
    let (labels, phase) = (
        json!({revisions::OF_POD: hash}),
        if state == "!" { "Failed" } else { "Running" },
    );
    Arc::new(object(json!({
        "metadata": {"name": word, "labels": labels, "creationTimestamp": created, "deletionTimestamp": deleted},
        "spec": {"nodeName": node},
        "status": {"phase": phase, "conditions": [readiness(matches!(state, "+" | "-"), None)]},
    })))
}

fn spec(max_surge: i32, max_unavailable: i32) -> DaemonSetSpec {
    let limits = json!({"maxSurge": max_surge, "maxUnavailable": max_unavailable});
    object(
        json!({"template": {"spec": {}}, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": limits}}),
    )
}

/// The plan in words: `+a` makes a pod on node a, `-ax+` deletes that pod.
fn planned(spec: &DaemonSetSpec, nodes: &str, pods: &str) -> String {
    let nodes: Vec<_> = nodes.split_whitespace().map(node).collect();
    let pods: Vec<_> = pods
        .split_whitespace()
        .enumerate()
        .map(|(index, word)| pod(index, word))
        .collect();
    let plan = plan(&View::new(spec, &pods, &nodes, "y", now()));
    let created = plan.create.iter().map(|node| format!("+{node}"));
    let gone = plan
        .delete
        .iter()
        .chain(plan.ended.iter().map(|(pod, _)| pod));
    created
        .chain(gone.map(|pod| format!("-{}", meta::name(&pod.metadata))))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn steps() {
    let in_place = || spec(0, 1);
    let beside = || spec(1, 0);
    let table = [
        (in_place(), "a b", "", "+a +b"),
        (in_place(), "a b~ c!", "by+ cy+", "+a -cy+"),
        (in_place(), "a", "ay!", "-ay!"),
        (in_place(), "a", "ay+ ay.", "-ay."),
        (in_place(), "a", "ay-", ""),
        // An update: one node at a time, and whatever is broken anyway.
        (in_place(), "a b c", "ax+ bx+ cx+", "-ax+"),
        (in_place(), "a b c", "ay. bx+ cx+", ""),
        (in_place(), "a b c", "ay+ bx+ cx+", "-bx+"),
        (in_place(), "a b c", "ax+ bx. cx+", "-bx."),
        (in_place(), "a b c", "ay. bx. cx+", "-bx."),
        (in_place(), "a b c", "ax+ bx. cx+", "-bx."),
        (spec(0, 2), "a b c", "ax+ bx+ cx+", "-ax+ -bx+"),
        // With surge the new pod comes first.
        (beside(), "a b", "ax+ bx+", "+a"),
        (beside(), "a b", "ax+ bx+ ay.", ""),
        (beside(), "a b", "ax+ bx+ ay+", "-ax+"),
        (beside(), "a b", "bx+ ay+", "+b"),
        (beside(), "a b", "ax. bx+ ay.", "-ax."),
    ];
    for (spec, nodes, pods, expected) in table {
        assert_eq!(
            planned(&spec, nodes, pods),
            expected,
            "{pods:?} on {nodes:?}"
        );
    }
    let mut on_delete = spec(0, 1);
    on_delete.update_strategy = Some(DaemonSetUpdateStrategy {
        type_: Some("OnDelete".into()),
        rolling_update: None,
    });
    assert_eq!(planned(&on_delete, "a b", "ax+"), "+b");
    assert_eq!(planned(&on_delete, "a", "ax+"), "");
}

#[test]
fn counts_of_the_status() {
    let nodes: Vec<_> = ["a", "b", "c", "d~", "e"].map(node).into();
    let pods: Vec<_> = ["ay+", "bx+", "cy.", "dx+"]
        .into_iter()
        .enumerate()
        .map(|(index, word)| pod(index, word))
        .collect();
    let spec = spec(0, 1);
    let status = status(
        &DaemonSet::default(),
        &View::new(&spec, &pods, &nodes, "y", now()),
        true,
    );
    assert_eq!(
        (
            status.desired_number_scheduled,
            status.current_number_scheduled
        ),
        (4, 3)
    );
    assert_eq!((status.number_misscheduled, status.number_ready), (1, 2));
    assert_eq!(
        (status.number_available, status.number_unavailable),
        (Some(2), Some(2))
    );
    assert_eq!(status.updated_number_scheduled, Some(2));
}
