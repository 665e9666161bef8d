use std::collections::{BTreeMap, HashSet};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{
    Job, JobSpec, JobStatus, SuccessPolicy, SuccessPolicyRule, UncountedTerminatedPods,
};
use serde_json::json;

use super::super::count;
use super::super::facts::gather;
use super::super::memory::Memory;
use super::*;
use crate::objects::fixtures::{now, object, readiness};
use crate::objects::meta;

fn ago(seconds: i64) -> Timestamp {
    Timestamp::from_second(now().as_second() - seconds).expect("a time within range")
}

/// A pod in one word: its index, if it has one, and its state: `+` runs, `s` succeeded, `f` failed
/// long ago, `F` failed just now, `-` is told to go. Behind it the failures of its index before it.
fn pod(number: usize, word: &str) -> Arc<Pod> {
    let split = word
        .find(|one: char| !one.is_ascii_digit())
        .expect("a state");
    let (index, state) = word.split_at(split);
    let (state, failures) = state.split_at(1);
    let metadata = json!({"name": word, "uid": number.to_string(), "finalizers": [pod::FINALIZER]});
    let mut pod: Pod = object(json!({"metadata": metadata}));
    let mut annotations = BTreeMap::new();
    if !index.is_empty() {
        annotations.insert(
            "batch.kubernetes.io/job-completion-index".to_owned(),
            index.to_owned(),
        );
    }
    if !failures.is_empty() {
        annotations.insert(
            "batch.kubernetes.io/job-index-failure-count".to_owned(),
            failures.to_owned(),
        );
    }
    pod.metadata.annotations = Some(annotations);
    pod.metadata.deletion_timestamp = (state == "-").then(|| meta::time(now()));
    let ready = readiness(
        matches!(state, "+" | "-"),
        Some(meta::time(ago(if state == "F" { 1 } else { 1000 }))),
    );
    let phase = match state {
        "s" => "Succeeded",
        "f" | "F" => "Failed",
        _ => "Running",
    };
    pod.status = Some(object(json!({"phase": phase, "conditions": [ready]})));
    Arc::new(pod)
}

fn spec(parallelism: i32, completions: Option<i32>) -> JobSpec {
    JobSpec {
        parallelism: Some(parallelism),
        completions,
        backoff_limit: Some(2),
        ..Default::default()
    }
}

fn indexed(parallelism: i32, completions: i32) -> JobSpec {
    JobSpec {
        completion_mode: Some("Indexed".into()),
        ..spec(parallelism, Some(completions))
    }
}

fn with_view<T>(
    spec: &JobSpec,
    status: JobStatus,
    pods: &str,
    use_it: impl FnOnce(&View<'_>, &Facts) -> T,
) -> T {
    let mut job = Job {
        status: Some(status),
        ..Default::default()
    };
    job.metadata.name = Some("work".into());
    let pods: Vec<_> = pods
        .split_whitespace()
        .enumerate()
        .map(|(number, word)| pod(number, word))
        .collect();
    let mut memory = Memory::default();
    memory.observe(spec, &pods);
    let view = View {
        job: &job,
        spec,
        pods: &pods,
        released: &HashSet::new(),
        backoff: memory.backoff(now()),
        now: now(),
    };
    use_it(&view, &gather(&view))
}

/// The end, or what is ordered: `+2` makes so many pods, `+0,3` those of these indexes, `-x`
/// deletes that pod.
fn planned(spec: &JobSpec, status: JobStatus, pods: &str) -> String {
    with_view(spec, status, pods, |view, facts| {
        if let Some(end) = plan_end(view, facts) {
            return end.reason;
        }
        match order(view, facts) {
            Order::None => String::new(),
            Order::Wait(rest) => format!("wait {}", rest.as_secs()),
            Order::Delete(pods) => pods
                .iter()
                .map(|pod| format!("-{}", meta::name(&pod.metadata)))
                .collect::<Vec<_>>()
                .join(" "),
            Order::Create(pods) => {
                let seen = pods.iter().map(|pod| Pod {
                    metadata: pod.metadata.clone(),
                    ..Pod::default()
                });
                let indexes: Vec<_> = seen.filter_map(|pod| pod::index(&pod, 100)).collect();
                match indexes.is_empty() {
                    true => format!("+{}", pods.len()),
                    false => format!(
                        "+{}",
                        indexes
                            .iter()
                            .map(u32::to_string)
                            .collect::<Vec<_>>()
                            .join(",")
                    ),
                }
            }
        }
    })
}

fn plan_end(view: &View<'_>, facts: &Facts) -> Option<End> {
    end(view, facts).or_else(|| completion(view, facts, facts.active.len()))
}

#[test]
fn steps() {
    let per_index = |limit| JobSpec {
        backoff_limit_per_index: Some(limit),
        backoff_limit: None,
        ..indexed(2, 4)
    };
    let with = |spec: JobSpec, change: fn(&mut JobSpec)| {
        let mut spec = spec;
        change(&mut spec);
        spec
    };
    let table = [
        (spec(2, Some(3)), "", "+2"),
        (spec(2, Some(3)), "s s", "+1"),
        (spec(2, Some(3)), "s s +", ""),
        (spec(2, Some(3)), "s s s", "CompletionsReached"),
        (spec(3, None), "s + +", ""),
        (spec(3, None), "s", "CompletionsReached"),
        (spec(1, Some(3)), "+ +", "-+"),
        // Failures delay the next pod: ten seconds, then twenty.
        (spec(1, Some(1)), "f", "+1"),
        (spec(1, Some(1)), "F", "wait 9"),
        (spec(1, Some(1)), "f F", "wait 19"),
        (spec(1, Some(1)), "f f f", "BackoffLimitExceeded"),
        (
            with(spec(2, Some(3)), |spec| spec.suspend = Some(true)),
            "+ s",
            "-+",
        ),
        // A pod that is told to go counts as failed, unless only ended ones are replaced.
        (spec(1, Some(1)), "-", "wait 10"),
        (
            with(spec(1, Some(1)), |spec| {
                spec.pod_replacement_policy = Some("Failed".into())
            }),
            "-",
            "",
        ),
        (indexed(2, 4), "", "+0,1"),
        (indexed(2, 4), "0s 1+", "+2"),
        (indexed(2, 4), "0s 2+ 2+", "-2+"),
        (indexed(2, 4), "0s 1s 2s 3s", "CompletionsReached"),
        (per_index(1), "0f 1+", "+0"),
        (per_index(1), "0f1 1+", "+2"),
        (per_index(1), "0F 1+", "wait 9"),
        (per_index(0), "0f 1s 2s 3s", "FailedIndexes"),
        (
            with(per_index(0), |spec| spec.max_failed_indexes = Some(1)),
            "0f 1f",
            "MaxFailedIndexesExceeded",
        ),
    ];
    for (spec, pods, expected) in table {
        assert_eq!(
            planned(&spec, JobStatus::default(), pods),
            expected,
            "{pods:?} of {spec:?}"
        );
    }
}

#[test]
fn a_deadline_ends_the_job() {
    let spec = JobSpec {
        active_deadline_seconds: Some(60),
        ..spec(1, Some(1))
    };
    let started = |seconds| JobStatus {
        start_time: Some(meta::time(ago(seconds))),
        ..Default::default()
    };
    assert_eq!(planned(&spec, started(60), "+"), "DeadlineExceeded");
    assert_eq!(planned(&spec, started(59), "+"), "");
}

#[test]
fn some_indexes_may_be_enough() {
    let rule = SuccessPolicyRule {
        succeeded_indexes: Some("0".into()),
        succeeded_count: None,
    };
    let spec = JobSpec {
        success_policy: Some(SuccessPolicy { rules: vec![rule] }),
        ..indexed(2, 4)
    };
    assert_eq!(
        planned(&spec, JobStatus::default(), "0s 1+"),
        "SuccessPolicy"
    );
    assert_eq!(planned(&spec, JobStatus::default(), "0+ 1s"), "+2");
}

#[test]
fn every_pod_is_counted_once() {
    let spec = spec(2, Some(9));
    // Pod 1 was noted before and is still held; pod 7 was noted, and is gone.
    let noted = UncountedTerminatedPods {
        succeeded: Some(vec!["1".into(), "7".into()]),
        failed: None,
    };
    let status = JobStatus {
        succeeded: Some(3),
        uncounted_terminated_pods: Some(noted),
        ..Default::default()
    };
    with_view(&spec, status.clone(), "s s f +", |view, facts| {
        assert_eq!((facts.succeeded, facts.failed), (6, 1));
        let mut status = status;
        count::settle(&mut status, |uid| uid != "7");
        assert_eq!(status.succeeded, Some(4));
        let (released, is_complete) = count::enter(view, facts, None, &mut status);
        assert_eq!((released.len(), is_complete), (3, true));
        let uncounted = status
            .uncounted_terminated_pods
            .clone()
            .expect("uncounted pods");
        assert_eq!(
            uncounted.succeeded,
            Some(vec!["1".to_owned(), "0".to_owned()])
        );
        assert_eq!(uncounted.failed, Some(vec!["2".to_owned()]));
        // Nothing is concluded while pods are uncounted.
        let end = End {
            succeeded: true,
            reason: String::new(),
            message: String::new(),
        };
        assert!(!count::conclude(&mut status, &end, now()));
        count::settle(&mut status, |_| false);
        assert_eq!((status.succeeded, status.failed), (Some(6), Some(1)));
        assert!(count::conclude(&mut status, &end, now()));
        assert!(status.completion_time.is_some());
    });
}

#[test]
fn indexes_are_remembered_by_number() {
    let status = JobStatus {
        succeeded: Some(1),
        completed_indexes: Some("0".into()),
        ..Default::default()
    };
    with_view(&indexed(4, 4), status.clone(), "0s 2s 3f", |view, facts| {
        assert_eq!(facts.succeeded, 2);
        let mut status = status;
        count::enter(view, facts, None, &mut status);
        assert_eq!(
            (status.succeeded, status.completed_indexes.as_deref()),
            (Some(2), Some("0,2"))
        );
        let uncounted = status.uncounted_terminated_pods.expect("uncounted pods");
        assert_eq!(
            (uncounted.succeeded, uncounted.failed.map(|uids| uids.len())),
            (None, Some(1))
        );
    });
}

#[test]
fn failures_delay_when_their_pods_are_gone() {
    let mut memory = Memory::default();
    let mut after = |pods: &[Arc<Pod>]| {
        memory.observe(&spec(1, None), pods);
        memory.backoff(now()).map(|rest| rest.as_secs())
    };
    let mut not_needed = Arc::unwrap_or_clone(pod(0, "-"));
    not_needed.metadata.finalizers = None;
    assert_eq!(after(&[Arc::new(not_needed)]), None);
    assert_eq!(after(&[pod(1, "F")]), Some(9));
    assert_eq!(after(&[pod(1, "F")]), Some(9));
    assert_eq!(after(&[]), Some(9));
    assert_eq!(after(&[pod(2, "F")]), Some(19));
    assert_eq!(
        after(&(3..100).map(|number| pod(number, "F")).collect::<Vec<_>>()),
        Some(599)
    );
}

#[test]
fn a_job_without_its_last_status_is_not_planned() {
    let job = |uid: &str, version: &str| {
        let mut job = Job::default();
        (job.metadata.uid, job.metadata.resource_version) =
            (Some(uid.into()), Some(version.into()));
        job
    };
    let mut memory = Memory::of(&job("a", "9"), None);
    memory.note_stored(&job("a", "10"));
    assert!(memory.is_ahead_of(&job("a", "9")) && !memory.is_ahead_of(&job("a", "10")));
    assert!(!Memory::of(&job("b", "9"), Some(memory)).is_ahead_of(&job("b", "9")));
}

#[test]
fn a_huge_job_is_made_in_parts() {
    let order = with_view(&indexed(100_000, 100_000), JobStatus::default(), "", order);
    assert!(matches!(order, Order::Create(pods) if pods.len() == BURST));
}

#[test]
fn a_long_name_leaves_room_for_the_index() {
    let mut job = Job::default();
    job.metadata.name = Some("a".repeat(60));
    let pod = pod::new(&job, &indexed(1, 20), Some(12), None);
    assert_eq!(
        pod.metadata.generate_name,
        Some(format!("{}-12-", "a".repeat(54)))
    );
}
