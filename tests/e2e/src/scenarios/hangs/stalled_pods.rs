//! Pods whose shim or volume hangs for good.

use std::fs;
use std::path::Path;

use keelson_harness::{Kubectl, Result, eventually, run};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::super::World;
use super::super::machines::until;
use super::super::pods::{create, event, idle, phase};
use super::hung_mount::HungMount;

pub fn hold_up_only_themselves(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("hangs")?;
    let share = world.cluster.root().join("share");
    fs::create_dir(&share)?;
    create_claim(&kubectl, &share)?;
    let with_volume = |mut volume: Value| -> Result<Value> {
        let mut spec = idle(world)?;
        volume["name"] = "data".into();
        spec["volumes"] = json!([volume]);
        spec["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
        Ok(spec)
    };
    let claiming = with_volume(json!({ "persistentVolumeClaim": { "claimName": "share" } }))?;
    let mut probed = idle(world)?;
    probed["containers"][0]["livenessProbe"] = json!({ "exec": { "command": ["true"] }, "periodSeconds": 2, "timeoutSeconds": 10, "failureThreshold": 1 });
    let pods = [
        ("probed", probed),
        ("deleted", idle(world)?),
        ("crashed", idle(world)?),
        ("mounted", claiming.clone()),
    ];
    for (name, spec) in pods {
        create(&kubectl, name, spec)?;
    }
    kubectl.run("wait --for=condition=Ready pod --all --timeout=170s")?;

    let hung = HungMount::at(&share)?;
    create(&kubectl, "waiting", claiming.clone())?;
    create(&kubectl, "given-up", claiming)?;
    let of_probed = stop_shim(world, &kubectl, "probed")?;
    stop_shim(world, &kubectl, "deleted")?;
    kubectl.run("delete pod deleted --wait=false")?;
    kill(stop_shim(world, &kubectl, "crashed")?, Signal::SIGKILL)?;

    // For this pod, the agent mounts the local volumes of all others.
    create(
        &kubectl,
        "backup",
        with_volume(json!({ "hostPath": { "path": "/var/lib/kubelet/pods" } }))?,
    )?;
    phase(&kubectl, "backup", "Running")?;
    event(&kubectl, "probed", "ShimNotResponding", "does not respond")?;
    event(&kubectl, "waiting", "FailedMount", "share did not respond")?;
    until(1, "the containerd shim of pod hangs/probed", || {
        said(world, &["why", "pod/probed", "--namespace=hangs"])
    })?;
    until(1, "volume data of pod hangs/waiting", || {
        said(world, &["status"])
    })?;
    kubectl.run("delete pod backup given-up mounted deleted --ignore-not-found --timeout=170s")?;
    kubectl.run("wait pod/crashed --for=jsonpath={.status.containerStatuses[0].restartCount}=1 --timeout=170s")?;
    until(0, "hangs/given-up", || said(world, &["status"]))?;
    kubectl.run("get --raw /api/v1/nodes/node-1/proxy/stats/summary")?;
    world
        .cluster
        .keelson("restart", &["nodeagent".to_owned()])?;
    assert!(is_running(of_probed), "a silent shim fails no probe");

    drop(hung);
    phase(&kubectl, "waiting", "Running")?;

    let _hung = HungMount::at(&share)?;
    event(&kubectl, "waiting", "VolumeNotResponding", "data")?;
    world.cluster.keelson("down", &[])?;
    assert!(!is_running(of_probed), "no container outlives `down`");
    Ok(())
}

fn create_claim(kubectl: &Kubectl, path: &Path) -> Result<()> {
    let any_node =
        json!({ "matchExpressions": [{ "key": "kubernetes.io/os", "operator": "Exists" }] });
    let volume = json!({ "local": { "path": path }, "capacity": { "storage": "1Mi" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [any_node] } } });
    let claim =
        json!({ "storageClassName": "", "resources": { "requests": { "storage": "1Mi" } } });
    for (kind, mut spec) in [
        ("PersistentVolume", volume),
        ("PersistentVolumeClaim", claim),
    ] {
        spec["accessModes"] = json!(["ReadWriteOnce"]);
        let object = json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": "share" }, "spec": spec });
        kubectl.feed("create --filename=-", &object.to_string())?;
    }
    Ok(())
}

/// Returns the process of the pod's container.
fn stop_shim(world: &World, kubectl: &Kubectl, pod: &str) -> Result<Pid> {
    let pod = kubectl.get(&format!("pod {pod}"))?;
    let id = pod["status"]["containerStatuses"][0]["containerID"]
        .as_str()
        .and_then(|id| id.rsplit('/').next());
    let bundles = world
        .cluster
        .root()
        .join("run/keelson/node-1/containerd/io.containerd.runtime.v2.task/k8s.io");
    let process = fs::read_to_string(
        bundles
            .join(id.ok_or("the container has no ID")?)
            .join("init.pid"),
    )?;
    let shim = run("ps", &["-o", "ppid=", "-p", &process], None)?.stdout;
    kill(Pid::from_raw(shim.trim().parse()?), Signal::SIGSTOP)?;
    eventually("the shim has stopped", || {
        match run("ps", &["-o", "state=", "-p", shim.trim()], None)?
            .stdout
            .trim()
        {
            "T" => Ok(Pid::from_raw(process.parse()?)),
            state => Err(state.into()),
        }
    })
}

fn is_running(process: Pid) -> bool {
    fs::read_link(format!("/proc/{process}/root")).is_ok()
}

/// What a `keelson` command prints, also if it finds a problem, on one line.
fn said(world: &World, words: &[&str]) -> Result<String> {
    let arguments: Vec<String> = words[1..].iter().map(|word| (*word).to_owned()).collect();
    let text = world
        .cluster
        .keelson(words[0], &arguments)
        .map_or_else(|error| error.to_string(), |output| output.stdout);
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}
