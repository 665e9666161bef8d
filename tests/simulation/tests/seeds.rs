//! A few seeds, their replay, and the planted bugs.

use std::process::Command;

/// The exit code and the output.
fn simulate(arguments: &str) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_simulate"))
        .args(arguments.split(' '))
        .output()
        .expect("it starts");
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[test]
fn seeds_of_every_scenario_pass_and_one_alone_is_the_same_run() {
    let (code, all) = simulate("--seeds 16");
    assert_eq!(code, Some(0), "{all}");
    let alone = simulate("--seed 9").1;
    let line = alone
        .lines()
        .next()
        .filter(|line| line.contains("digest"))
        .expect("a digest");
    assert!(
        all.lines().any(|other| other == line),
        "{line} is not in {all}"
    );
}

#[test]
fn planted_bugs_are_found() {
    for (bug, scenario, fault, violation) in [
        (
            "force-delete",
            "statefulset",
            "lost-response",
            "two pods of one ordinal",
        ),
        (
            "count-before-release",
            "jobs",
            "crash-after",
            "counted twice",
        ),
        (
            "blind-status",
            "drain",
            "late-request",
            "a budget is broken",
        ),
        (
            "owner-from-cache",
            "owners",
            "stale-watch",
            "collected although an owner lives",
        ),
        ("stale-list", "addresses", "crash-before", "given twice"),
        (
            "no-fencing",
            "rollout",
            "two-leaders",
            "a leader that was replaced",
        ),
    ] {
        let (_, output) = simulate(&format!(
            "--bug {bug} --scenario {scenario} --fault {fault} --seeds 300"
        ));
        assert!(output.contains(violation), "{bug}: {output}");
    }
}

/// Here owners are collected, and pods are deleted, before the controllers have ever seen them.
#[test]
fn nothing_depends_on_seeing_every_event() {
    for scenario in ["owners", "rollout"] {
        let (code, output) = simulate(&format!(
            "--scenario {scenario} --fault unseen-events --seeds 12"
        ));
        assert_eq!(code, Some(0), "{output}");
    }
}

/// The controller's cache still shows the deleted namespace.
#[test]
fn a_deletion_does_not_reach_the_next_namespace_of_that_name() {
    let (code, output) = simulate("--scenario namespace --fault stale-watch --seeds 16");
    assert_eq!(code, Some(0), "{output}");
}
