use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use nodeagent_resources::events::Reason;
use serde_json::json;

use super::{Action, advance_restart_of_all, plan};
use crate::fixtures::*;
use crate::memory::{ImageState, Memory, Operation, PodVerdict, PreviousInstance, Verdict};
use crate::observation::{Container, ContainerState, Observation};
use crate::retry::backoff::{Backoff, SYNC};

/// The actions at second 100, as short words.
fn words(pod: &Pod, seen: &Observation, memory: &Memory) -> Vec<String> {
    plan(pod, seen, memory, at(100))
        .actions
        .iter()
        .map(describe)
        .collect()
}

fn describe(action: &Action) -> String {
    match action {
        Action::Prepare => "prepare".to_owned(),
        Action::MountVolumes => "mount".to_owned(),
        Action::CreateSandbox { attempt } => format!("sandbox {attempt}"),
        Action::StopSandbox { id } => format!("stop sandbox {}", id.as_deref().unwrap_or("-")),
        Action::RemoveSandbox { id } => format!("remove sandbox {id}"),
        Action::EnsureImage { container } => format!("image {container}"),
        Action::StartContainer {
            container,
            attempt,
            crash,
        } => {
            let delay = crash
                .map(|crash| format!(" backoff {}", crash.delay.as_secs()))
                .unwrap_or_default();
            format!("start {container} {attempt}{delay}")
        }
        Action::PostStart { container, .. } => format!("hook {container}"),
        Action::StopContainer { id, deadline, .. } => {
            format!("stop {id} by {}", deadline.duration_since(at(0)).as_secs())
        }
        Action::RemoveContainer { id } => format!("remove {id}"),
        Action::Resize { .. } => "resize".to_owned(),
        Action::CleanUp => "clean up".to_owned(),
        Action::Delete => "delete".to_owned(),
    }
}

#[test]
fn a_new_pod_is_brought_up_side_by_side() {
    let pod = simple("Always");
    let nothing = Observation::default();
    let up = seen(&[sandbox(0, true)], &[]);
    let mut memory = Memory::default();
    assert_eq!(words(&pod, &nothing, &memory), ["prepare"]);
    memory.prepared = true;
    assert_eq!(
        words(&pod, &nothing, &memory),
        ["mount", "sandbox 0", "image a"]
    );
    memory.running.extend([
        Operation::MountVolumes,
        Operation::CreateSandbox,
        Operation::EnsureImage("a".to_owned()),
    ]);
    assert!(
        words(&pod, &nothing, &memory).is_empty(),
        "what is under way is not begun twice"
    );
    let mut memory = prepared(&["a"]);
    assert_eq!(words(&pod, &up, &memory), ["start a 0"]);
    memory.volumes_ready = false;
    assert_eq!(
        words(&pod, &up, &memory),
        ["mount"],
        "a container waits for its volumes"
    );
    assert!(
        words(
            &pod,
            &seen(&[sandbox(0, true)], &[running("a", 0)]),
            &prepared(&[])
        )
        .is_empty()
    );
}

#[test]
fn a_second_copy_is_killed_before_anything_starts() {
    let (pod, memory) = (simple("Always"), prepared(&["a"]));
    let replaced = [sandbox(0, false), sandbox(1, true)];
    let successor = Container {
        sandbox_id: "s1".to_owned(),
        ..running("a", 1)
    };
    for observed in [
        seen(&replaced, &[running("a", 0), successor]),
        seen(&replaced, &[running("a", 0)]),
        seen(
            &[sandbox(0, true)],
            &[running("a", 0), exited("a", 1, 1, 50)],
        ),
    ] {
        assert_eq!(words(&pod, &observed, &memory), ["stop a0 by 100"]);
    }
}

#[test]
fn init_containers_run_in_order_and_before_the_others() {
    let pod = pod(
        json!({"restartPolicy": "Always", "containers": [{"name": "a", "image": "img"}],
        "initContainers": [{"name": "i", "image": "img"}, {"name": "s", "image": "img", "restartPolicy": "Always"},
            {"name": "j", "image": "img"}]}),
    );
    let all = ["i", "s", "j", "a"];
    let step = |containers: &[_]| {
        let mut memory = prepared(&all);
        probed(&mut memory, "s", "s0", true, true);
        words(&pod, &seen(&[sandbox(0, true)], containers), &memory)
    };
    assert_eq!(step(&[]), ["start i 0"]);
    assert!(step(&[running("i", 0)]).is_empty());
    assert_eq!(step(&[exited("i", 0, 0, 50)]), ["start s 0"]);
    assert_eq!(
        step(&[exited("i", 0, 0, 50), running("s", 0)]),
        ["start j 0"]
    );
    assert_eq!(
        step(&[
            exited("i", 0, 0, 50),
            running("s", 0),
            exited("j", 0, 0, 60)
        ]),
        ["start a 0"]
    );
    let up = [
        exited("i", 0, 0, 50),
        running("s", 0),
        exited("j", 0, 0, 60),
        running("a", 0),
    ];
    assert!(step(&up).is_empty());
    let without_sidecar = [
        exited("i", 0, 0, 50),
        exited("s", 0, 1, 60),
        exited("j", 0, 0, 60),
        running("a", 0),
    ];
    assert_eq!(step(&without_sidecar), ["start s 1 backoff 10"]);
}

#[test]
fn a_sidecar_holds_the_next_back_until_it_has_started() {
    let pod = pod(json!({"containers": [{"name": "a", "image": "img"}],
        "initContainers": [{"name": "s", "image": "img", "restartPolicy": "Always"}]}));
    let mut memory = prepared(&["a"]);
    probed(&mut memory, "s", "s0", false, false);
    let seen = seen(&[sandbox(0, true)], &[running("s", 0)]);
    assert!(words(&pod, &seen, &memory).is_empty());
    probed(&mut memory, "s", "s0", true, false);
    assert_eq!(words(&pod, &seen, &memory), ["start a 0"]);
}

#[test]
fn ended_containers_are_restarted_as_the_policy_says() {
    let table: [(&str, i32, &[&str]); 6] = [
        ("Always", 0, &["start a 1 backoff 10"]),
        ("Always", 1, &["start a 1 backoff 10"]),
        ("OnFailure", 1, &["start a 1 backoff 10"]),
        ("OnFailure", 0, &["stop sandbox s0"]),
        ("Never", 1, &["stop sandbox s0"]),
        ("Never", 0, &["stop sandbox s0"]),
    ];
    for (policy, code, want) in table {
        let seen = seen(&[sandbox(0, true)], &[exited("a", 0, code, 90)]);
        assert_eq!(
            words(&simple(policy), &seen, &prepared(&["a"])),
            want,
            "{policy} {code}"
        );
    }
    let rules = pod(
        json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "img",
        "restartPolicyRules": [{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]}]}),
    );
    for (code, want) in [(42, "start a 1 backoff 10"), (1, "stop sandbox s0")] {
        let seen = seen(&[sandbox(0, true)], &[exited("a", 0, code, 90)]);
        assert_eq!(
            words(&rules, &seen, &prepared(&["a"])),
            [want],
            "exit code {code}"
        );
    }
}

#[test]
fn a_container_is_restarted_on_volumes_that_cannot_be_renewed() {
    let mut memory = Memory {
        volumes_ready: false,
        ..prepared(&["a"])
    };
    memory.retry_later(Operation::MountVolumes, at(100), SYNC);
    let with = |containers: &[_]| {
        words(
            &simple("Always"),
            &seen(&[sandbox(0, true)], containers),
            &memory,
        )
    };
    assert_eq!(with(&[exited("a", 0, 1, 90)]), ["start a 1 backoff 10"]);
    assert!(with(&[]).is_empty(), "they never were in place");
}

#[test]
fn a_stop_that_failed_waits_before_it_is_tried_again() {
    let (pod, up) = (
        deleted(simple("Always"), 30),
        seen(&[sandbox(0, true)], &[running("a", 0)]),
    );
    let mut memory = prepared(&[]);
    memory.retry_later(Operation::StopContainer("a".to_owned()), at(100), SYNC);
    let waiting = plan(&pod, &up, &memory, at(100));
    assert_eq!(
        (waiting.actions, waiting.wake_at),
        (Vec::new(), Some(at(101)))
    );
    assert_eq!(plan(&pod, &up, &memory, at(101)).actions.len(), 1);
}

#[test]
fn an_exit_lets_all_containers_begin_anew() {
    let pod = watched();
    let mut memory = prepared(&["i", "s", "a"]);
    let mut step = |containers: &[Container]| {
        let seen = seen(&[sandbox(0, true)], containers);
        advance_restart_of_all(&pod, &seen, &mut memory, at(100));
        let plan = plan(&pod, &seen, &memory, at(100));
        plan.actions
            .iter()
            .map(describe)
            .chain(plan.held_back.into_keys())
            .collect::<Vec<_>>()
    };
    let round = |attempt, app| {
        [
            exited("i", attempt, 0, 50),
            exited("s", attempt, 42, 95),
            app,
        ]
    };
    assert_eq!(step(&round(0, running("a", 0))), ["stop a0 by 100"]);
    assert_eq!(step(&round(0, exited("a", 0, 137, 96))), ["start i 1"]);
    assert_eq!(
        step(&[
            exited("i", 1, 0, 97),
            exited("s", 0, 42, 95),
            exited("a", 0, 137, 96)
        ]),
        ["start s 1"]
    );
    assert_eq!(step(&round(1, running("a", 1))), ["stop a1 by 100"]);
    assert_eq!(
        step(&round(1, exited("a", 1, 137, 96))),
        ["s"],
        "the second time it is held back"
    );
}

#[test]
fn a_sidecar_that_is_stopped_at_the_end_restarts_nothing() {
    let mut memory = prepared(&[]);
    let seen = seen(
        &[sandbox(0, true)],
        &[
            exited("i", 0, 0, 50),
            exited("s", 0, 42, 95),
            exited("a", 0, 0, 90),
        ],
    );
    advance_restart_of_all(&watched(), &seen, &mut memory, at(100));
    assert_eq!(words(&watched(), &seen, &memory), ["stop sandbox s0"]);
}

#[test]
fn a_crash_loop_waits_longer_each_time() {
    let pod = simple("Always");
    let mut memory = prepared(&["a"]);
    let crash = |seconds, since| {
        Some(Backoff {
            delay: SignedDuration::from_secs(seconds),
            since: at(since),
        })
    };
    memory.container_mut("a").crash = crash(20, 80);
    let crashed = seen(&[sandbox(0, true)], &[exited("a", 2, 1, 90)]);
    let waiting = plan(&pod, &crashed, &memory, at(100));
    assert!(waiting.actions.is_empty());
    assert_eq!(waiting.wake_at, Some(at(110)));
    let text = "back-off 20s restarting failed container=a pod=web_shop(u-1)";
    assert_eq!(
        waiting.held_back.get("a"),
        Some(&Reason::new("CrashLoopBackOff", text))
    );
    let due = plan(&pod, &crashed, &memory, at(111));
    assert_eq!(
        due.actions.iter().map(describe).collect::<Vec<_>>(),
        ["start a 3 backoff 40"]
    );
    memory
        .running
        .insert(Operation::StartContainer("a".to_owned()));
    memory.container_mut("a").crash = crash(40, 111);
    let starting = plan(&pod, &crashed, &memory, at(111));
    assert!(
        starting.actions.is_empty() && starting.held_back.is_empty(),
        "{:?}",
        starting.held_back
    );
    memory.running.clear();
    memory.container_mut("a").crash = crash(300, -2000);
    let quiet = plan(&pod, &crashed, &memory, at(111));
    assert_eq!(
        quiet.actions.iter().map(describe).collect::<Vec<_>>(),
        ["start a 3 backoff 10"],
        "a quiet time forgets"
    );
}

#[test]
fn an_image_that_failed_waits_or_is_given_up() {
    let pod = simple("Always");
    let up = seen(&[sandbox(0, true)], &[]);
    let failed = |since, retry| {
        let mut memory = prepared(&[]);
        let backoff = Backoff {
            delay: SignedDuration::from_secs(10),
            since: at(since),
        };
        let state = ImageState::Failed {
            reason: Reason::new("ErrImagePull", "x"),
            backoff,
            retry,
        };
        memory.images.insert("a".to_owned(), state);
        memory
    };
    assert_eq!(
        plan(&pod, &up, &failed(95, true), at(100)).wake_at,
        Some(at(105))
    );
    assert_eq!(words(&pod, &up, &failed(80, true)), ["image a"]);
    assert!(words(&pod, &up, &failed(80, false)).is_empty());
}

#[test]
fn a_dead_sandbox_takes_its_containers_with_it() {
    let pod = simple("Always");
    let memory = prepared(&["a"]);
    let alone = seen(&[sandbox(0, false)], &[running("a", 0)]);
    assert_eq!(words(&pod, &alone, &memory), ["stop a0 by 130"]);
    let ended = seen(&[sandbox(0, false)], &[exited("a", 0, 137, 99)]);
    assert!(words(&pod, &ended, &memory).contains(&"sandbox 1".to_owned()));
    let replaced = |containers: &[_]| {
        let seen = seen(&[sandbox(0, false), sandbox(1, true)], containers);
        words(&pod, &seen, &memory)
    };
    let within = |sandbox: &str, container: Container| Container {
        sandbox_id: sandbox.to_owned(),
        ..container
    };
    assert_eq!(replaced(&[exited("a", 0, 137, 99)]), ["start a 1"]);
    // The log of the instance before can still be asked for.
    assert!(replaced(&[exited("a", 0, 137, 99), within("s1", running("a", 1))]).is_empty());
    assert_eq!(
        replaced(&[
            within("s1", exited("a", 1, 1, 99)),
            within("s1", running("a", 2))
        ]),
        ["remove sandbox s0"]
    );
}

#[test]
fn only_the_last_two_instances_are_kept() {
    let seen = seen(
        &[sandbox(0, true)],
        &[
            exited("a", 0, 1, 10),
            exited("a", 1, 1, 20),
            running("a", 2),
        ],
    );
    assert_eq!(
        words(&simple("Always"), &seen, &prepared(&[])),
        ["remove a0"]
    );
}

#[test]
fn a_condemned_or_changed_container_is_stopped() {
    let pod = simple("Always");
    let up = seen(&[sandbox(0, true)], &[running("a", 0)]);
    let mut memory = prepared(&[]);
    let verdict = |id: &str, grace| Verdict {
        container_id: id.to_owned(),
        message: "m".to_owned(),
        grace,
    };
    memory
        .condemned
        .insert("a".to_owned(), verdict("a0", Some(5)));
    assert_eq!(words(&pod, &up, &memory), ["stop a0 by 105"]);
    memory
        .condemned
        .insert("a".to_owned(), verdict("older", None));
    assert!(
        words(&pod, &up, &memory).is_empty(),
        "a verdict is on one instance"
    );
    let mut changed = pod.clone();
    changed.spec.as_mut().expect("a spec").containers[0].image = Some("other".to_owned());
    assert_eq!(words(&changed, &up, &prepared(&[])), ["stop a0 by 130"]);
}

#[test]
fn a_hook_runs_once_for_each_instance() {
    let pod = pod(
        json!({"containers": [{"name": "a", "image": "img", "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}}]}),
    );
    let up = seen(&[sandbox(0, true)], &[running("a", 0)]);
    let mut memory = prepared(&[]);
    assert_eq!(words(&pod, &up, &memory), ["hook a"]);
    memory.running.insert(Operation::PostStart("a".to_owned()));
    assert!(words(&pod, &up, &memory).is_empty());
    memory.running.clear();
    probed(&mut memory, "a", "a0", true, true);
    assert!(words(&pod, &up, &memory).is_empty());
}

#[test]
fn a_start_that_was_cut_short_is_repeated() {
    let seen = seen(
        &[sandbox(0, true)],
        &[container("a", 3, ContainerState::Created)],
    );
    assert_eq!(
        words(&simple("Always"), &seen, &prepared(&["a"])),
        ["start a 3"]
    );
}

#[test]
fn restarts_are_counted_on_when_the_instance_is_gone() {
    let mut memory = prepared(&["a"]);
    memory.container_mut("a").restart_count = 4;
    memory.container_mut("a").last = Some(PreviousInstance {
        id: "a4".to_owned(),
        exit: exit(1, 20),
    });
    assert_eq!(
        words(&simple("Always"), &seen(&[sandbox(0, true)], &[]), &memory),
        ["start a 5"]
    );
}

#[test]
fn a_deleted_pod_ends_step_by_step() {
    let pod = deleted(simple("Always"), 20);
    let mut memory = prepared(&[]);
    memory.ending_since = Some(at(90));
    let up = seen(&[sandbox(0, true)], &[running("a", 0)]);
    assert_eq!(words(&pod, &up, &memory), ["stop a0 by 110"]);
    memory.stopping.insert("a".to_owned(), at(110));
    memory
        .running
        .insert(Operation::StopContainer("a".to_owned()));
    assert!(words(&pod, &up, &memory).is_empty());
    let hurried = deleted(pod.clone(), 0);
    assert_eq!(
        words(&hurried, &up, &memory),
        ["stop a0 by 91"],
        "a shorter grace overtakes"
    );
    memory.running.clear();
    memory.stopping.clear();
    let quiet = seen(&[sandbox(0, true)], &[exited("a", 0, 0, 99)]);
    assert_eq!(words(&pod, &quiet, &memory), ["stop sandbox s0"]);
    memory.durable.sandbox_released = true;
    assert_eq!(words(&pod, &quiet, &memory), ["clean up"]);
    memory.cleaned = true;
    assert_eq!(words(&pod, &Observation::default(), &memory), ["delete"]);
    memory.deleted = true;
    assert!(words(&pod, &Observation::default(), &memory).is_empty());
}

#[test]
fn the_end_waits_for_what_is_being_made() {
    let pod = deleted(simple("Always"), 20);
    for operation in [
        Operation::CreateSandbox,
        Operation::StartContainer("a".to_owned()),
    ] {
        let mut memory = prepared(&["a"]);
        memory.running.insert(operation.clone());
        assert!(
            words(&pod, &seen(&[sandbox(0, true)], &[]), &memory).is_empty(),
            "{operation:?}"
        );
    }
    assert_eq!(
        words(&pod, &Observation::default(), &Memory::default()),
        ["stop sandbox -"]
    );
}

#[test]
fn sidecars_end_last_and_in_reverse() {
    let pod = deleted(
        pod(
            json!({"containers": [{"name": "a", "image": "img"}], "initContainers": [
            {"name": "s", "image": "img", "restartPolicy": "Always"}, {"name": "t", "image": "img", "restartPolicy": "Always"}]}),
        ),
        10,
    );
    let memory = prepared(&[]);
    let step = |containers: &[_]| words(&pod, &seen(&[sandbox(0, true)], containers), &memory);
    assert_eq!(
        step(&[running("s", 0), running("t", 0), running("a", 0)]),
        ["stop a0 by 110"]
    );
    assert_eq!(
        step(&[running("s", 0), running("t", 0), exited("a", 0, 0, 99)]),
        ["stop t0 by 110"]
    );
    assert_eq!(
        step(&[
            running("s", 0),
            exited("t", 0, 0, 99),
            exited("a", 0, 0, 99)
        ]),
        ["stop s0 by 110"]
    );
}

#[test]
fn a_pod_past_its_deadline_ends_and_keeps_its_logs() {
    let mut memory = prepared(&[]);
    memory.durable.verdict = Some(PodVerdict {
        reason: "DeadlineExceeded".into(),
        message: "m".into(),
        grace: None,
        refused: false,
    });
    let quiet = seen(&[sandbox(0, true)], &[exited("a", 0, 137, 99)]);
    assert_eq!(
        words(&simple("Never"), &quiet, &memory),
        ["stop sandbox s0"]
    );
    memory.durable.sandbox_released = true;
    assert!(words(&simple("Never"), &quiet, &memory).is_empty());
    assert_eq!(
        words(&deleted(simple("Never"), 1), &quiet, &memory),
        ["clean up"]
    );
}

#[test]
fn a_refused_pod_starts_nothing_and_can_be_deleted() {
    let refused = PodVerdict {
        reason: "OutOfcpu".into(),
        message: "m".into(),
        grace: None,
        refused: true,
    };
    let mut memory = Memory::default();
    memory.durable.verdict = Some(refused);
    let nothing = Observation::default();
    assert_eq!(
        words(&simple("Always"), &nothing, &memory),
        ["stop sandbox -"],
        "there is none to stop"
    );
    memory.durable.sandbox_released = true;
    assert!(words(&simple("Always"), &nothing, &memory).is_empty());
    assert_eq!(
        words(&deleted(simple("Always"), 30), &nothing, &memory),
        ["clean up"]
    );
    memory.cleaned = true;
    assert_eq!(
        words(&deleted(simple("Always"), 30), &nothing, &memory),
        ["delete"]
    );
}

#[test]
fn what_failed_is_tried_again_later() {
    let mut memory = Memory {
        prepared: true,
        volumes_ready: true,
        ..prepared(&["a"])
    };
    memory.retry_later(
        Operation::CreateSandbox,
        at(99),
        crate::retry::backoff::SYNC,
    );
    memory.retry_later(
        Operation::CreateSandbox,
        at(99),
        crate::retry::backoff::SYNC,
    );
    let held = plan(&simple("Always"), &Observation::default(), &memory, at(100));
    assert!(held.actions.is_empty());
    assert_eq!(held.wake_at, Some(at(101)));
}

#[test]
fn a_container_follows_the_limits_of_its_pod() {
    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let pod = pod(
        json!({"resources": {"limits": {"cpu": "2", "memory": "2Gi"}},
        "containers": [{"name": "a", "image": "img", "resizePolicy": policy}]}),
    );
    let seen = seen(&[sandbox(0, true)], &[running("a", 0)]);
    for (cpu, bytes, restarts) in [
        ("2", "2Gi", None),
        ("1", "2Gi", Some(false)),
        ("2", "1Gi", Some(true)),
    ] {
        let mut memory = prepared(&[]);
        let known = memory.container_mut("a");
        known.resources = serde_json::from_value(json!({})).ok();
        known.whole = serde_json::from_value(json!({"limits": {"cpu": cpu, "memory": bytes}})).ok();
        let found = plan(&pod, &seen, &memory, at(100))
            .actions
            .pop()
            .map(|action| match action {
                Action::Resize { containers } => containers[0].restart,
                other => panic!("{other:?}"),
            });
        assert_eq!(found, restarts, "{cpu} {bytes}");
    }
}

#[test]
fn an_end_for_a_resize_outlives_the_agent() {
    let mut memory = prepared(&[]);
    memory.container_mut("a").resized_id = "a0".to_owned();
    let seen = seen(&[sandbox(0, true)], &[running("a", 0)]);
    assert_eq!(words(&simple("Always"), &seen, &memory), ["stop a0 by 130"]);
}
