//! A node that is set up by files: a directory of configurations, a credential plugin, a static
//! pod.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use keelson_harness::{
    Kubectl, Network, REGISTRY_PASSWORD, REGISTRY_USER, Result, Scenario, Shape, catching,
    eventually,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::{create, idle, phase, pod, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart("pods-from-files", from_files)];

fn from_files() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    catching(|| story(&mut world)).map_err(|error| format!("{error}\n{}", world.report()).into())
}

fn story(world: &mut World) -> Result<()> {
    let home = world.cluster.root().join("files");
    fs::create_dir_all(home.join("pods"))?;
    let configuration = json!({ "kind": "KubeletConfiguration", "staticPodPath": home.join("pods"), "noSuchField": 1 });
    fs::write(home.join("00.conf"), configuration.to_string())?;
    let response = json!({ "cacheKeyType": "Registry",
        "auth": { "172.29.*.1:5000": { "username": REGISTRY_USER, "password": REGISTRY_PASSWORD } } });
    let providers = json!({ "providers": [{ "name": "echo", "args": [response.to_string()], "defaultCacheDuration": "1m",
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "matchImages": ["172.29.*.1:5000"] }] });
    fs::write(home.join("providers.json"), providers.to_string())?;
    symlink("/bin/echo", home.join("echo"))?;
    for (flag, path) in [
        ("config-dir", &home),
        ("image-credential-provider-bin-dir", &home),
        (
            "image-credential-provider-config",
            &home.join("providers.json"),
        ),
    ] {
        world
            .own_flags
            .push(format!("nodeagent=--{flag}={}", path.display()));
    }
    world.cluster.up(world.shape, &world.flags())?;
    world.start_servers()?;

    // It has no pull secret, and the registry wants a password.
    let kubectl = world.kubectl()?;
    fs::write(
        home.join("pods/own.json"),
        noting(world, &home, "own", "first")?,
    )?;
    phase(&kubectl, "own-node-1", "Running")?;
    mirror_deleted(&kubectl)?;

    let server = Pid::from_raw(world.cluster.pid_of("apiserver")?);
    kill(server, Signal::SIGSTOP)?;
    let outcome = catching(|| alone(world, &home));
    // The supervisor may have replaced it.
    let _ = kill(server, Signal::SIGCONT);
    outcome?;
    phase(&kubectl, "late-node-1", "Running")?;
    assert_eq!(
        fs::read_to_string(home.join("own"))?,
        "first\n",
        "it ran on through all of that"
    );

    fs::write(
        home.join("pods/own.json"),
        noting(world, &home, "own", "second")?,
    )?;
    noted(&home, "own", "first\nsecond\n")?;
    fs::remove_file(home.join("pods/own.json"))?;
    eventually("the mirror goes with the file", || {
        match kubectl.run("get pods --output=name")?.trim() {
            "pod/late-node-1" => Ok(()),
            listed => Err(listed.into()),
        }
    })?;
    room_is_made(world, &kubectl, &home)
}

fn room_is_made(world: &World, kubectl: &Kubectl, home: &Path) -> Result<()> {
    let mut spec = idle(world)?;
    let all = kubectl.get("node node-1")?["status"]["allocatable"]["cpu"].take();
    spec["containers"][0]["resources"] = json!({ "requests": { "cpu": all } });
    create(kubectl, "hog", spec.clone())?;
    phase(kubectl, "hog", "Running")?;
    fs::write(home.join("pods/vital.json"), pod("vital", spec))?;
    shows(kubectl, "hog", "/status/reason", &json!("Preempting"))?;
    phase(kubectl, "vital-node-1", "Running")
}

/// A pod that adds a word to the file of its name at each start.
fn noting(world: &World, home: &Path, name: &str, word: &str) -> Result<String> {
    let mut spec = idle(world)?;
    let script = format!("echo {word} | tee -a /home/{name}; exec sleep 3600");
    spec["containers"][0]["command"] = json!(["sh", "-c", script]);
    spec["containers"][0]["volumeMounts"] = json!([{ "name": "home", "mountPath": "/home" }]);
    spec["volumes"] = json!([{ "name": "home", "hostPath": { "path": home } }]);
    Ok(pod(name, spec))
}

fn noted(home: &Path, name: &str, wanted: &str) -> Result<()> {
    eventually(&format!("{name} has noted {wanted:?}"), || {
        let noted = fs::read_to_string(home.join(name))?;
        if noted == wanted {
            Ok(())
        } else {
            Err(noted.into())
        }
    })
}

fn mirror_deleted(kubectl: &Kubectl) -> Result<()> {
    let before = kubectl.get("pod own-node-1")?;
    kubectl.run("delete pod own-node-1")?;
    let container = "/status/containerStatuses/0/containerID";
    shows(
        kubectl,
        "own-node-1",
        container,
        before.pointer(container).ok_or("it has a container")?,
    )?;
    assert_ne!(
        kubectl.get("pod own-node-1")?["metadata"]["uid"],
        before["metadata"]["uid"]
    );
    eventually("its log is found by the new mirror", || {
        match kubectl.run("logs own-node-1")?.trim() {
            "first" => Ok(()),
            log => Err(log.into()),
        }
    })
}

/// An agent that has never heard from the API server starts a pod.
fn alone(world: &World, home: &Path) -> Result<()> {
    kill(
        Pid::from_raw(world.cluster.pid_of("nodeagent-node-1")?),
        Signal::SIGKILL,
    )?;
    fs::write(
        home.join("pods/late.json"),
        noting(world, home, "late", "alone")?,
    )?;
    noted(home, "late", "alone\n")
}
