//! Backups with volumes.

pub mod last_copies;
pub mod of_the_cluster;
pub mod pauses;
pub mod postgres;
pub mod restores;
pub mod schedules;

use keelson_harness::{Background, Machine, Result, eventually, program};
use serde_json::{Value, json};

use super::{DEFAULT, Site, claim, create, in_pod, pod};
use crate::scenarios::operations::call;

/// It counts in one volume and then in the other, so at any instant the first is at most one ahead.
const COUNTING: &str = "while echo >>/data/count && echo >>/log/count; do usleep 5000; done";

/// Returns a line of shell for `keelson`, which may use `$SAFE` for a directory that all machines
/// have.
pub(super) fn command(site: &Site, machine: &Machine, words: &str) -> Result<String> {
    let (keelson, root) = (program("keelson")?, machine.cluster.root());
    Ok(format!(
        "'{}' {} --root={}",
        keelson.display(),
        in_safe(site, words),
        root.display()
    ))
}

pub(super) fn in_safe(site: &Site, words: &str) -> String {
    words.replace(
        "$SAFE",
        &site.directory.path().join("safe").to_string_lossy(),
    )
}

/// Returns all that it prints.
pub(super) fn keelson(site: &Site, machine: &Machine, words: &str) -> Result<String> {
    machine.shell(&format!("{} 2>&1", command(site, machine, words)?))
}

/// Starts a backup with volumes into a new file.
pub(super) fn begin_backup(site: &Site, server: &Machine, flags: &str) -> Result<Background> {
    let line = format!(
        "exec {}",
        command(
            site,
            server,
            &format!("backup $SAFE/$$ --volumes {flags} --unencrypted")
        )?
    );
    server.within(|| Background::start("sh", &["-c", &line]))
}

/// Annotates a running pod with hooks, and waits until its agent has seen them.
pub(super) fn add_hooks(server: &Machine, pod: &str, annotations: Value) -> Result<()> {
    let pod = call(
        server,
        "PATCH",
        &format!("{DEFAULT}/pods/{pod}"),
        Some(json!({ "metadata": { "annotations": annotations } })),
    )?;
    let node = pod["spec"]["nodeName"]
        .as_str()
        .ok_or("the pod has no node")?;
    eventually("the agent knows the hooks", || {
        let pods = server.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/pods"))?;
        if pods.contains("pre.hook") {
            Ok(())
        } else {
            Err(pods.into())
        }
    })
}

#[track_caller]
pub(super) fn assert_says(said: &str, text: &str) {
    assert!(said.contains(text), "{text:?} is not in: {said}");
}

#[track_caller]
pub(super) fn assert_fails(outcome: Result<String>, text: &str) {
    assert_says(&outcome.expect_err(text).to_string(), text);
}

/// A pod with the claims `db` and `log`, which counts after it has run `first`.
pub(super) fn counting_pod(image: &str, first: &str) -> Value {
    let mut pod = pod("db", image, "");
    let push = |list: &mut Value, item| list.as_array_mut().expect("a list").push(item);
    push(
        &mut pod["spec"]["volumes"],
        json!({ "name": "log", "persistentVolumeClaim": { "claimName": "log" } }),
    );
    push(
        &mut pod["spec"]["containers"][0]["volumeMounts"],
        json!({ "name": "log", "mountPath": "/log" }),
    );
    pod["spec"]["containers"][0]["command"][2] =
        format!("trap exit TERM; {first}; {COUNTING}").into();
    pod["spec"]["nodeSelector"] = json!({});
    pod
}

fn start_counting(server: &Machine, pod: &Value, node: &str) -> Result<()> {
    for name in ["db", "log"] {
        create_claim_on(server, name, node)?;
    }
    create(server, "pods", pod)?;
    eventually("the pod counts", || {
        in_pod(server, "db", "test -s /log/count")
    })
    .map(drop)
}

pub(super) fn create_claim_on(server: &Machine, name: &str, node: &str) -> Result<()> {
    let mut placed = claim(name);
    placed["metadata"]["annotations"] = json!({ "volume.kubernetes.io/selected-node": node });
    create(server, "persistentvolumeclaims", &placed)
}

/// Returns the directory of a claim, once it has one.
pub(super) fn directory(server: &Machine, claim: &str) -> Result<String> {
    eventually("the claim has a directory", || {
        let volume = server.kubectl(&format!(
            "get pvc {claim} --output=jsonpath={{.spec.volumeName}}"
        ))?;
        let path = server.kubectl(&format!(
            "get pv/{volume} --output=jsonpath={{.spec.local.path}}"
        ))?;
        server.shell(&format!("test -d '{path}'")).map(|_| path)
    })
}

/// Returns a line of shell that prints the copier of a machine's agent, and fails if there is none.
fn find_copier(machine: &Machine) -> Result<String> {
    Ok(format!(
        "pgrep --parent {} --full '^nodeagent copy-volumes'",
        agent(machine)?
    ))
}

pub(super) fn agent(machine: &Machine) -> Result<i32> {
    machine.within(|| {
        let name = machine
            .cluster
            .processes()?
            .into_iter()
            .find(|name| name.starts_with("nodeagent"));
        let pid = machine
            .cluster
            .pid_of(&name.ok_or("the machine has no agent")?)?;
        if pid > 0 {
            Ok(pid)
        } else {
            Err("the agent is being started".into())
        }
    })
}
