use k8s_openapi::api::apps::v1::{StatefulSetOrdinals, StatefulSetUpdateStrategy};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::*;
use crate::objects::fixtures::{ago, now, object, readiness};

fn revision(name: &str) -> ControllerRevision {
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        ..Default::default()
    };
    ControllerRevision {
        metadata,
        data: RawExtension(json!({"spec": {"template": {}}})),
        revision: Some(1),
    }
}

/// A pod in one word: its ordinal, its revision (`a` or `b`), and its state: `+` available, `.` not
/// ready yet, `-` on its way out, `!` failed.
fn pod(word: &str) -> Arc<Pod> {
    let (name, state) = word.split_at(word.len() - 1);
    let (ordinal, revision) = name.split_at(name.len() - 1);
    let (name, phase) = (
        format!("web-{ordinal}"),
        if state == "!" { "Failed" } else { "Running" },
    );
    let labels = json!({revisions::OF_POD: revision, "statefulset.kubernetes.io/pod-name": name});
    Arc::new(object(json!({
        "metadata": {"name": name, "labels": labels, "deletionTimestamp": (state == "-").then(|| ago(0))},
        "status": {"phase": phase, "conditions": [readiness(matches!(state, "+" | "-"), Some(ago(10)))]},
    })))
}

fn spec(replicas: i32) -> StatefulSetSpec {
    StatefulSetSpec {
        replicas: Some(replicas),
        ..Default::default()
    }
}

fn rolling(mut spec: StatefulSetSpec, partition: i32, max_unavailable: i32) -> StatefulSetSpec {
    spec.update_strategy = Some(StatefulSetUpdateStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateStatefulSetStrategy {
            partition: Some(partition),
            max_unavailable: Some(IntOrString::Int(max_unavailable)),
        }),
    });
    spec
}

fn parallel(spec: StatefulSetSpec) -> StatefulSetSpec {
    StatefulSetSpec {
        pod_management_policy: Some("Parallel".into()),
        ..spec
    }
}

/// Plans an update from revision `a` to `b`. The steps in words: `+2b` makes a pod, `-2` deletes
/// one.
fn planned(spec: &StatefulSetSpec, pods: &str) -> (String, StatefulSetStatus) {
    let mut set = StatefulSet::default();
    set.metadata.name = Some("web".into());
    let pods: Vec<_> = pods.split_whitespace().map(pod).collect();
    let (current, update) = (revision("a"), revision("b"));
    let plan = plan(&View {
        set: &set,
        spec,
        pods: &pods,
        current: &current,
        update: &update,
        now: now(),
    });
    let word = |step: &Step| match step {
        Step::Create { ordinal, pod } => {
            format!(
                "+{ordinal}{}",
                pod.metadata.labels.as_ref().expect("labels")[crate::workloads::revisions::OF_POD]
            )
        }
        Step::Delete { pod, .. } => {
            format!("-{}", identity::ordinal(&set, pod).expect("an ordinal"))
        }
        Step::Update(pod) => format!("~{}", identity::ordinal(&set, pod).expect("an ordinal")),
    };
    (
        plan.steps.iter().map(word).collect::<Vec<_>>().join(" "),
        plan.status,
    )
}

#[test]
fn steps() {
    let table = [
        // `OrderedReady` handles one pod at a time, each when the pods before it are available.
        (spec(3), "", "+0b"),
        (spec(3), "0b.", ""),
        (spec(3), "0b+", "+1b"),
        (spec(3), "0b+ 2b+", "+1b"),
        (spec(3), "0b+ 1b- 2b+", ""),
        (spec(3), "0b+ 1b! 2b+", "-1"),
        (spec(1), "0b+ 1b+ 2b+", "-2"),
        (spec(1), "0b+ 1b+ 2b-", ""),
        (spec(1), "0b. 1b+ 2b+", ""),
        // Among several pods that are not ready, the lowest ordinal goes first.
        (spec(1), "0b+ 1b. 2b.", ""),
        (spec(1), "0b+ 1b+ 2b.", "-2"),
        // Updates begin at the highest ordinal.
        (spec(3), "0a+ 1a+ 2a+", "-2"),
        (spec(3), "0a+ 1a+ 2b.", ""),
        (spec(3), "0a+ 1a+ 2b+", "-1"),
        (rolling(spec(3), 2, 1), "0a+ 1a+ 2b+", ""),
        (rolling(spec(3), 2, 1), "1a+ 2b+", "+0a"),
        (rolling(spec(3), 0, 2), "0a+ 1a+ 2a+", "-2 -1"),
        // These cases have the pod management policy `Parallel`.
        (parallel(spec(3)), "1b.", "+0b +2b"),
        (parallel(spec(1)), "0b+ 1b+ 2b. 3b-", "-2 -1"),
        (parallel(rolling(spec(4), 0, 2)), "0a+ 1a+ 2a+ 3b.", "-2"),
        // A pod that the update is to mend does not stand in its way.
        (parallel(rolling(spec(3), 0, 1)), "0a+ 1a+ 2a.", "-2"),
        (parallel(rolling(spec(3), 0, 1)), "0a. 1a+ 2a+", "-0"),
        (parallel(rolling(spec(4), 0, 2)), "0b. 1a+ 2a+ 3a+", "-3"),
        (parallel(spec(2)), "0a+ 1a!", "-1"),
        (spec(i32::MAX), "0b+ 9000b+", "+1b"),
    ];
    for (spec, pods, expected) in table {
        assert_eq!(
            planned(&spec, pods).0,
            expected,
            "{pods} of {:?}",
            spec.replicas
        );
    }
}

#[test]
fn pods_are_updated_when_deleted() {
    let mut spec = spec(2);
    spec.update_strategy = Some(StatefulSetUpdateStrategy {
        type_: Some("OnDelete".into()),
        rolling_update: None,
    });
    assert_eq!(planned(&spec, "0a+ 1a+").0, "");
    assert_eq!(planned(&spec, "0a+").0, "+1b");
    assert_eq!(
        planned(&spec, "0b+ 1b+").1.current_revision.as_deref(),
        Some("b")
    );
}

#[test]
fn ordinals_may_start_anywhere() {
    let mut spec = rolling(spec(2), 1, 1);
    spec.ordinals = Some(StatefulSetOrdinals { start: Some(5) });
    assert_eq!(planned(&spec, "").0, "+5a");
    assert_eq!(planned(&spec, "5a+").0, "+6b");
    assert_eq!(planned(&spec, "0a+ 5a+ 6b+").0, "-0");
}

#[test]
fn an_update_is_complete_when_all_pods_have_it() {
    let told = |pods| {
        let status = planned(&spec(3), pods).1;
        let revision = status.current_revision.unwrap_or_default();
        (
            revision,
            status.current_replicas.unwrap_or(0),
            status.updated_replicas.unwrap_or(0),
        )
    };
    assert_eq!(told("0a+ 1a+ 2b+"), ("a".to_owned(), 2, 1));
    assert_eq!(
        told("2b+"),
        ("a".to_owned(), 0, 1),
        "the pods below a partition come back as they were"
    );
    assert_eq!(told("0b+ 1b+ 2b."), ("a".to_owned(), 0, 3));
    assert_eq!(told("0b+ 1b+ 2b+"), ("b".to_owned(), 3, 3));
}

#[test]
fn a_pod_has_to_be_ready_for_a_while() {
    let spec = StatefulSetSpec {
        min_ready_seconds: Some(30),
        ..spec(2)
    };
    let (steps, status) = planned(&spec, "0b+");
    assert_eq!(
        (
            steps.as_str(),
            status.ready_replicas,
            status.available_replicas
        ),
        ("", Some(1), Some(0))
    );
}

#[test]
fn who_is_a_pod_of_the_set() {
    let mut set = StatefulSet::default();
    set.metadata.name = Some("web".into());
    for (name, expected) in [
        ("web-0", Some(0)),
        ("web-12", Some(12)),
        ("web-07", None),
        ("web-x", None),
        ("webs-1", None),
        ("web--1", None),
    ] {
        let pod = object(json!({"metadata": {"name": name}}));
        assert_eq!(identity::ordinal(&set, &pod), expected, "{name}");
    }
}

#[test]
fn a_huge_set_is_made_in_parts() {
    let steps = planned(&parallel(spec(i32::MAX)), "9000a+").0;
    assert_eq!(
        (steps.matches('+').count(), steps.matches('-').count()),
        (BURST + 1, 0)
    );
}

#[test]
fn stuck_pods_are_replaced_where_the_set_asks_for_it() {
    let set =
        object(json!({"metadata": {"name": "web", "annotations": {REPLACE_STUCK_PODS: "true"}}}));
    let (current, update) = (revision("a"), revision("b"));
    let deleted = |spec: &StatefulSetSpec, pods: &[Arc<Pod>]| -> Vec<i32> {
        let plan = plan(&View {
            set: &set,
            spec,
            pods,
            current: &current,
            update: &update,
            now: now(),
        });
        let ordinal = |step: &Step| {
            if let Step::Delete { pod, .. } = step {
                identity::ordinal(&set, pod)
            } else {
                None
            }
        };
        plan.steps.iter().filter_map(ordinal).collect()
    };
    let pods = |words: &str| words.split_whitespace().map(pod).collect::<Vec<_>>();
    assert_eq!(planned(&spec(2), "0b+ 1a.").0, "", "without the annotation");
    assert_eq!(deleted(&spec(2), &pods("0b+ 1a.")), [1]);
    assert_eq!(deleted(&spec(3), &pods("0a.")), [0]);
    assert_eq!(deleted(&parallel(spec(2)), &pods("0a. 1a.")), [0, 1]);
    assert!(
        deleted(&spec(2), &pods("0a+ 1b.")).is_empty(),
        "its template is the present one"
    );
    assert!(
        deleted(&rolling(spec(2), 1, 1), &pods("0a. 1a+")).is_empty(),
        "below the partition"
    );

    let mut served = Pod::clone(&pod("0a."));
    let status = served.status.as_mut().expect("a status");
    status.start_time = Timestamp::from_second(now().as_second() - 600)
        .ok()
        .map(meta::time);
    assert!(
        deleted(&spec(1), &[Arc::new(served.clone())]).is_empty(),
        "it has been ready"
    );
    let crashing = crate::objects::slim::ContainerStatus {
        restart_count: 2,
        ..Default::default()
    };
    served.status.as_mut().expect("a status").container_statuses = Some(vec![crashing]);
    assert_eq!(deleted(&spec(1), &[Arc::new(served)]), [0]);
}
