//! A node that is set up by files: a directory of configurations, a credential plugin, a static pod.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::json;

use super::{idle, phase, pod};
use crate::harness::{Network, REGISTRY_PASSWORD, REGISTRY_USER, Result, Scenario, Shape, catching};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::apart("pods-from-files", from_files)];

fn from_files() -> Result<()> {
    let mut world = World::of(Shape { nodes: 1, members: 1, network: Network::Namespaces })?;
    catching(|| story(&mut world)).map_err(|error| format!("{error}\n{}", world.report()).into())
}

fn story(world: &mut World) -> Result<()> {
    let home = world.cluster.root().join("files");
    fs::create_dir_all(home.join("pods"))?;
    let configuration = json!({ "kind": "KubeletConfiguration", "staticPodPath": home.join("pods"), "noSuchField": 1 });
    fs::write(home.join("00.conf"), configuration.to_string())?;
    let answer = json!({ "cacheKeyType": "Registry",
        "auth": { "172.29.*.1:5000": { "username": REGISTRY_USER, "password": REGISTRY_PASSWORD } } });
    let providers = json!({ "providers": [{ "name": "echo", "args": [answer.to_string()], "defaultCacheDuration": "1m",
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "matchImages": ["172.29.*.1:5000"] }] });
    fs::write(home.join("providers.json"), providers.to_string())?;
    symlink("/bin/echo", home.join("echo"))?;
    for (flag, path) in [
        ("config-dir", &home),
        ("image-credential-provider-bin-dir", &home),
        ("image-credential-provider-config", &home.join("providers.json")),
    ] {
        world.own_flags.push(format!("nodeagent=--{flag}={}", path.display()));
    }
    world.cluster.up(world.shape, &world.flags())?;
    world.start_servers()?;

    // It has no pull secret, and the registry wants a password.
    let (kubectl, file) = (world.kubectl()?, home.join("pods/own.json"));
    fs::write(&file, pod("own", idle(world)?))?;
    phase(&kubectl, "own-node-1", "Running")?;
    fs::remove_file(file)?;
    kubectl.run("wait --for=delete pod/own-node-1 --timeout=120s").map(drop)
}
