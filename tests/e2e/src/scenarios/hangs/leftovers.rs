//! What pods that have ended leave on their node.

use std::collections::BTreeMap;
use std::fs;

use keelson_harness::{Kubectl, Result, eventually, run};
use serde_json::{Value, json};

use super::super::World;
use super::super::machines::until;
use super::super::pods::{create, idle, phase};

const PODS_PER_JOB: u32 = 50;

/// A pod that uses a Secret, an emptyDir and its shared memory, and exits with `code`.
fn short_pod(world: &World, code: u8) -> Result<Value> {
    let mut spec = idle(world)?;
    spec["restartPolicy"] = "OnFailure".into();
    spec["volumes"] = json!([{ "name": "secret", "secret": { "secretName": "pull" } }, { "name": "scratch", "emptyDir": {} }]);
    let container = &mut spec["containers"][0];
    container["command"] = json!([
        "sh",
        "-c",
        format!("seq 1000 | tee /dev/shm/file /scratch/file; exit {code}")
    ]);
    container["volumeMounts"] = ["secret", "scratch"]
        .map(|name| json!({ "name": name, "mountPath": format!("/{name}") }))
        .into();
    Ok(spec)
}

fn output_of(script: &str) -> Result<String> {
    Ok(run("sh", &["-c", script], None)?.stdout.trim().to_owned())
}

pub fn of_an_ended_pod(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("ended")?;
    create(&kubectl, "job", short_pod(world, 0)?)?;
    phase(&kubectl, "job", "Succeeded")?;
    let uid = kubectl.run("get pod job --output=jsonpath={.metadata.uid}")?;
    let root = world.cluster.root().display().to_string();
    let volumes = format!("{root}/var/lib/keelson/nodes/node-1/agent/pods/{uid}/volumes");
    let list = format!(
        "grep -e {uid} -e '{root}.*/shm/' -e '{root}.*/namespaces/' /proc/mounts; find /sys/fs/cgroup/ -name pod{uid}; ls -d {volumes}"
    );
    until(0, "/", || output_of(&list))?;

    // An earlier release has left a Secret mounted.
    output_of(&format!(
        "mkdir -p {volumes}/secret && mount -t tmpfs none {volumes}/secret"
    ))?;
    world
        .cluster
        .keelson("restart", &["nodeagent".to_owned()])?;
    until(0, "/", || output_of(&list))?;
    assert_eq!(
        eventually("its log is served", || kubectl.run("logs job"))?
            .lines()
            .count(),
        1000
    );
    phase(&kubectl, "job", "Succeeded")
}

pub fn of_many_pods(world: &mut World) -> Result<()> {
    let pods: u32 = std::env::var("PODS").map_or(Ok(2000), |count| count.parse())?;
    let kubectl = world.namespace("many")?;
    create(&kubectl, "crashing", short_pod(world, 1)?)?;
    let mut after_a_tenth = None;
    for done in (PODS_PER_JOB..=pods).step_by(PODS_PER_JOB as usize) {
        run_job(world, &kubectl)?;
        let usage = usage(world)?;
        println!("after {done} pods: {usage:?}");
        after_a_tenth = after_a_tenth.or((done >= pods / 10).then_some(usage));
    }
    let before = after_a_tenth.ok_or("PODS is less than one Job")?;
    // The crashing container may be running just now, and containerd removes snapshots late.
    eventually("the node uses what it did", || {
        let mut grown = usage(world)?;
        grown.retain(|what, amount| *amount > before[what] + allowance(what, before[what]));
        if grown.is_empty() {
            Ok(())
        } else {
            Err(format!("{grown:?}, after {before:?}").into())
        }
    })
}

/// Caches of a bounded size are still filling after a tenth of the pods, and the store's journal
/// has more or fewer files open.
fn allowance(what: &str, amount: u64) -> u64 {
    match what {
        "mounts" | "cgroups" | "shims" => 0,
        _ if what.ends_with("KiB") => (amount / 4).max(1024),
        _ => 8,
    }
}

fn run_job(world: &World, kubectl: &Kubectl) -> Result<()> {
    let job = json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": "short" },
        "spec": { "completions": PODS_PER_JOB, "parallelism": 10, "template": { "spec": short_pod(world, 0)? } } });
    kubectl.feed("create --filename=-", &job.to_string())?;
    kubectl.run("wait job/short --for=condition=Complete --timeout=170s")?;
    kubectl.run("delete job/short --cascade=foreground")?;
    let pods = world
        .cluster
        .root()
        .join("var/lib/keelson/nodes/node-1/agent/pods");
    eventually(
        "only the crashing pod has a directory",
        || match fs::read_dir(&pods)?.count() {
            1 => Ok(()),
            count => Err(format!("there are {count}").into()),
        },
    )
}

/// The memory and the files of the control plane are left out: it keeps events and the history of
/// objects for a time.
fn usage(world: &World) -> Result<BTreeMap<String, u64>> {
    let root = world.cluster.root().display();
    let files = format!(
        "{root}/var/lib/keelson/nodes {root}/var/log/pods {root}/var/log/containers {root}/run"
    );
    let mut scripts = vec![
        ("mounts".to_owned(), "wc -l </proc/mounts".to_owned()),
        (
            "cgroups".to_owned(),
            "find /sys/fs/cgroup/ -type d | wc -l".to_owned(),
        ),
        (
            "shims".to_owned(),
            "pgrep --count containerd-shim".to_owned(),
        ),
        ("files".to_owned(), format!("find {files} -xdev | wc -l")),
        (
            "disk KiB".to_owned(),
            format!("du -xck {files} | tail -n 1 | cut -f 1"),
        ),
    ];
    for process in world.cluster.processes()? {
        let pid = world.cluster.pid_of(&process)?;
        scripts.push((
            format!("{process} descriptors"),
            format!("ls /proc/{pid}/fd | wc -l"),
        ));
        if process.ends_with("node-1") {
            scripts.push((
                format!("{process} KiB"),
                format!("awk '/RssAnon/ {{ print $2 }}' /proc/{pid}/status"),
            ));
        }
    }
    scripts
        .into_iter()
        .map(|(what, script)| Ok((what, output_of(&script)?.parse()?)))
        .collect()
}
