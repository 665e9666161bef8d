//! A random workload runs twice: in peace, and while controllers, scheduler and agents are killed.
//! After each round both must have the same objects, the same number of processes, and have run
//! each Job's command equally often.
//!
//! `WORKLOAD_SEED` and `WORKLOAD_ROUNDS` choose the workload and its length.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use keelson_harness::{Result, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::objects::{Namespace, claim_templates};
use crate::scenarios::World;

const LASTING: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

/// How many there are of each thing, named without what differs from run to run.
type Census = BTreeMap<String, usize>;

pub fn same_end(world: &mut World) -> Result<()> {
    let setting = |name, default: u64| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let (seed, rounds) = (setting("WORKLOAD_SEED", 1)?, setting("WORKLOAD_ROUNDS", 3)?);
    let (mut calm, mut rough) = (
        Run::new(world, "calm", seed)?,
        Run::new(world, "rough", seed)?,
    );
    let mut fate = StdRng::seed_from_u64(!seed);
    for round in 0..rounds {
        calm.change(round)?;
        eventually(
            &format!("round {round} of seed {seed} ends in peace"),
            || calm.is_at_rest(),
        )?;
        rough.change(round)?;
        let killed = (0..3)
            .map(|_| kill_one(world, &mut fate))
            .collect::<Result<Vec<_>>>()?;
        eventually(
            &format!("round {round} of seed {seed} ends alike after {killed:?} were killed"),
            || {
                rough.is_at_rest()?;
                let (expected, found) = (calm.census()?, rough.census()?);
                if found == expected {
                    Ok(())
                } else {
                    Err(format!("{found:#?}, and in peace {expected:#?}").into())
                }
            },
        )?;
    }
    calm.here.delete()?;
    rough.here.delete()?;
    kill_one(world, &mut fate)?;
    eventually("nothing is left", || {
        let left: Vec<_> = calm
            .census()?
            .into_keys()
            .chain(rough.census()?.into_keys())
            .collect();
        if left.iter().all(|thing| thing.starts_with("run of")) {
            Ok(())
        } else {
            Err(format!("{left:?}").into())
        }
    })
}

fn kill_one(world: &World, fate: &mut StdRng) -> Result<String> {
    let agent = format!(
        "nodeagent-node-{}",
        fate.random_range(1..=world.shape.nodes)
    );
    let victims = [
        ("controllers", Some("kube-controller-manager")),
        ("scheduler", Some("kube-scheduler")),
        (&agent, None),
    ];
    let (victim, lease) = *victims.choose(fate).ok_or("there are victims")?;
    // The moment of the fault: controllers act within milliseconds, agents within a second.
    std::thread::sleep(Duration::from_secs_f64(fate.random::<f64>().powi(3)));
    let pid = eventually(&format!("{victim} runs"), || {
        let pid = world.cluster.pid_of(victim)?;
        kill(Pid::from_raw(pid), Signal::SIGKILL)?;
        Ok(pid)
    })?;
    if let Some(lease) = lease {
        // Spares the successor fifteen seconds. There is no Lease if the victim had not become
        // leader yet.
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{lease}");
        world.kubectl()?.api.call("DELETE", &path, None).ok();
    }
    eventually(&format!("{victim} is started again"), || {
        if world.cluster.pid_of(victim)? == pid {
            Err("not yet".into())
        } else {
            Ok(victim.to_owned())
        }
    })
}

struct Run {
    here: Namespace,
    chance: StdRng,
    /// Each pod of a Job adds a line to this file.
    journal: PathBuf,
}

impl Run {
    fn new(world: &World, name: &'static str, seed: u64) -> Result<Self> {
        let journal = world.cluster.root().join(format!("{name}.runs"));
        std::fs::write(&journal, "")?;
        Ok(Self {
            here: Namespace::new(world, name)?,
            chance: StdRng::seed_from_u64(seed),
            journal,
        })
    }

    /// Scales and rolls what lasts, starts a Job and deletes the one before.
    fn change(&mut self, round: u64) -> Result<()> {
        let Self {
            here,
            chance,
            journal,
        } = self;
        for kind in LASTING {
            let name = kind.to_lowercase();
            let mut spec = here.lasting(&name);
            spec["template"]["metadata"]["labels"]["version"] =
                chance.random_range(0..3).to_string().into();
            if kind != "DaemonSet" {
                spec["replicas"] = chance.random_range(1..=3).into();
            }
            if round > 0 {
                here.call("PATCH", kind, &name, Some(&json!({ "spec": spec })))?;
                continue;
            }
            if kind == "StatefulSet" {
                spec["volumeClaimTemplates"] = claim_templates("standard");
                spec["persistentVolumeClaimRetentionPolicy"] = json!({ "whenScaled": "Delete" });
            }
            here.create(kind, &name, &spec)?;
        }
        let name = format!("job-{round}");
        let mut job = here.job(
            &name,
            &format!("echo {name} $JOB_COMPLETION_INDEX >> /journal"),
        );
        job["completions"] = chance.random_range(2..=5).into();
        job["parallelism"] = chance.random_range(1..=3).into();
        job["completionMode"] = if chance.random() {
            "Indexed"
        } else {
            "NonIndexed"
        }
        .into();
        let pod = &mut job["template"]["spec"];
        pod["volumes"] =
            json!([{ "name": "journal", "hostPath": { "path": journal, "type": "File" } }]);
        pod["containers"][0]["volumeMounts"] =
            json!([{ "name": "journal", "mountPath": "/journal" }]);
        here.create("Job", &name, &job)?;
        if let Some(before) = round.checked_sub(1) {
            here.call(
                "DELETE",
                "Job",
                &format!("job-{before}?propagationPolicy=Background"),
                None,
            )?;
        }
        Ok(())
    }

    fn is_at_rest(&self) -> Result<()> {
        for kind in LASTING.into_iter().chain(["Job"]) {
            for object in self.here.list(kind)? {
                let (spec, status) = (&object["spec"], &object["status"]);
                let (wanted, counts): (_, &[&str]) = match kind {
                    "Job" => (&spec["completions"], &["succeeded"]),
                    "DaemonSet" => (
                        &status["desiredNumberScheduled"],
                        &["updatedNumberScheduled", "numberReady"],
                    ),
                    _ => (
                        &spec["replicas"],
                        &["replicas", "updatedReplicas", "readyReplicas"],
                    ),
                };
                let is_seen = kind == "Job"
                    || status["observedGeneration"] == object["metadata"]["generation"];
                if !is_seen || counts.iter().any(|count| status[count] != *wanted) {
                    return Err(format!("{kind} of {wanted}: {status}").into());
                }
            }
        }
        Ok(())
    }

    fn census(&self) -> Result<Census> {
        let mut things = Vec::new();
        for kind in [
            "Pod",
            "ReplicaSet",
            "ControllerRevision",
            "Job",
            "PersistentVolumeClaim",
        ] {
            things.extend(
                self.here
                    .list(kind)?
                    .iter()
                    .map(|object| describe(kind, object)),
            );
        }
        let volumes = self.here.api.get("", "persistentvolumes")?;
        let claims = volumes["items"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|volume| &volume["spec"]["claimRef"]);
        things.extend(
            claims
                .filter(|claim| claim["namespace"] == self.here.name)
                .map(|claim| format!("volume of {}", claim["name"])),
        );
        things.extend(
            std::fs::read_to_string(&self.journal)?
                .lines()
                .map(|line| format!("run of {line}")),
        );
        let mark = self.here.mark();
        let commands = std::fs::read_dir("/proc")?
            .flatten()
            .flat_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")));
        things.extend(
            commands
                .filter(|command| command.contains(&mark))
                .map(|_| "process".to_owned()),
        );
        let mut census = Census::new();
        for thing in things {
            *census.entry(thing).or_default() += 1;
        }
        Ok(census)
    }
}

fn describe(kind: &str, object: &Value) -> String {
    const FACTS: [&str; 9] = [
        "/metadata/labels/app",
        "/metadata/labels/version",
        "/metadata/finalizers",
        "/metadata/deletionTimestamp",
        "/spec/hostname",
        "/spec/replicas",
        "/status/phase",
        "/status/failed",
        "/status/containerStatuses/0/restartCount",
    ];
    let facts: Value = FACTS
        .iter()
        .filter_map(|pointer| object.pointer(pointer))
        .cloned()
        .collect();
    format!("{kind} {facts}").replace('"', "")
}
