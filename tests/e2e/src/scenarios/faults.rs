//! kill -9 of every process while a rollout runs.

use std::collections::BTreeMap;

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::World;
use super::readme::{name_of, pods_of};

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::alone("kill-each-process-during-a-rollout", |world| {
        kill_each(world, "faults", |it| !is_of_another_node(it))
    }),
    Scenario::alone("kill-each-process-of-the-other-nodes", |world| {
        kill_each(world, "more-faults", is_of_another_node)
    })
    .slow(),
];

fn is_of_another_node(process: &str) -> bool {
    process.contains("-node-") && !process.ends_with("-node-1")
}

/// Every chosen process is killed once, each while a rollout runs. Every rollout completes, a
/// bystander's containers run on untouched, and every write that was acknowledged is there at the
/// end.
fn kill_each(world: &mut World, namespace: &str, is_chosen: fn(&str) -> bool) -> Result<()> {
    let kubectl = world.namespace(namespace)?;
    let images = [world.image("nginx:1")?, world.image("nginx:2")?];
    for name in ["bystander", "subject"] {
        kubectl.run(&format!(
            "create deployment {name} --image={} --replicas=3",
            images[0]
        ))?;
        kubectl.run(&format!("rollout status deployment/{name} --timeout=180s"))?;
    }
    // All replicas are replaced at once: so many rollouts take their time.
    let at_once = r#"{"spec":{"strategy":{"rollingUpdate":{"maxSurge":"100%"}}}}"#;
    kubectl.run_words(&["patch", "deployment", "subject", "--patch", at_once])?;
    let before = containers(&kubectl)?;
    let mut acknowledged = Vec::new();
    for (round, process) in world
        .cluster
        .processes()?
        .iter()
        .filter(|process| is_chosen(process))
        .enumerate()
    {
        let image = &images[(round + 1) % 2];
        kubectl.run(&format!("set image deployment/subject nginx={image}"))?;
        let pid = world.cluster.pid_of(process)?;
        kill(Pid::from_raw(pid), Signal::SIGKILL)?;
        if process == "supervisor" {
            // Nothing watches the supervisor but whoever starts it: up takes up what it left.
            world.cluster.up(world.shape, &world.flags())?;
        }
        let note = format!("round-{round}");
        kubectl.write_until_acknowledged(&note, process)?;
        acknowledged.push((note, process.clone()));
        eventually(
            &format!("the rollout completes after {process} was killed"),
            || kubectl.run("rollout status deployment/subject --timeout=60s"),
        )?;
        // A rollout does not need every process. 0 is recorded for one that is just being started.
        eventually(&format!("{process} is started again"), || {
            match world.cluster.pid_of(process)? {
                now if now == pid || now == 0 => Err(format!("its process ID is {now}").into()),
                _ => Ok(()),
            }
        })?;
    }
    for (note, process) in &acknowledged {
        let found = kubectl.get(&format!("configmap {note}"))?;
        assert_eq!(found["data"]["word"].as_str(), Some(process.as_str()));
    }
    assert_eq!(
        containers(&kubectl)?,
        before,
        "the bystander's containers ran on"
    );
    kubectl.run("delete deployment bystander subject").map(drop)
}

/// The bystander's containers: id and restarts by pod.
fn containers(kubectl: &Kubectl) -> Result<BTreeMap<String, Value>> {
    let mut all = BTreeMap::new();
    for pod in pods_of(kubectl, "app=bystander")? {
        let status = &pod["status"]["containerStatuses"][0];
        all.insert(
            name_of(&pod)?,
            serde_json::json!([status["containerID"], status["restartCount"]]),
        );
    }
    if all.len() == 3 {
        Ok(all)
    } else {
        Err(format!("three bystanders, not {}", all.len()).into())
    }
}
