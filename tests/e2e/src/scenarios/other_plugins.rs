//! A pod network and a container runtime that are not the built-in ones.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use keelson_harness::{
    Network, Result, Scenario, Shape, catching, eventually, on_a_machine_of_its_own, run,
};
use serde_json::{Value, json};

use super::{World, life_cycle};

pub const SCENARIO: Scenario<World> = Scenario::apart("other-plugins", || {
    on_a_machine_of_its_own(|| {
        let mut world = World::of(Shape {
            nodes: 1,
            members: 1,
            network: Network::Host,
        })?;
        catching(|| story(&mut world))
            .map_err(|error| format!("{error}\n{}", world.report()).into())
    })
});

fn story(world: &mut World) -> Result<()> {
    let root = world.cluster.root().to_owned();
    let (runtime, networks) = (root.join("own-runtime"), root.join("net.d"));
    // It notes the specification of each container that it creates.
    let script = format!(
        "#!/bin/sh\nfor word; do [ \"$last\" != --bundle ] || cat \"$word/config.json\" >>{}/specs; last=$word; done\n\
         exec runc \"$@\"\n",
        root.display()
    );
    fs::write(&runtime, script)?;
    fs::set_permissions(&runtime, fs::Permissions::from_mode(0o755))?;
    let config = json!({
        "disable": ["cni", "dns"],
        "service-node-port-range": "8080-8080",
        "runtimes": { "own": { "binary": runtime, "pod-annotations": ["vm.example/*"] } },
    });
    fs::create_dir_all(world.cluster.configuration())?;
    fs::write(
        world.cluster.configuration().join("config.yaml"),
        config.to_string(),
    )?;
    world
        .own_flags
        .push(format!("nodeagent=--cni-conf-dir={}", networks.display()));
    world.cluster.up(world.shape, &world.flags())?;
    world.start_servers()?;

    let kubectl = world.namespace("other-plugins")?;
    let node = kubectl.get("node node-1")?["status"].take();
    assert!(
        node["conditions"]
            .to_string()
            .contains("NetworkPluginNotReady"),
        "{node}"
    );
    assert!(
        node["runtimeHandlers"].to_string().contains(r#""own""#),
        "{node}"
    );
    assert!(!run("ip", &["address"], None)?.stdout.contains("10.96.0.10"));

    let ipam = json!({ "type": "host-local", "dataDir": root.join("ipam"), "ranges": [[{ "subnet": "10.244.77.0/24" }]],
        "routes": [{ "dst": "0.0.0.0/0" }] });
    let network = json!({ "cniVersion": "0.3.1", "name": "own", "type": "bridge", "bridge": "own0", "isGateway": true, "ipam": ipam });
    fs::create_dir_all(&networks)?;
    fs::write(networks.join("own.conf"), network.to_string())?;
    let class = json!({ "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": { "name": "own" }, "handler": "own",
        "overhead": { "podFixed": { "memory": "32Mi" } } });
    let web = json!({ "name": "web", "image": world.image("nginx:1")?, "resources": { "limits": { "memory": "64Mi" } } });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "web", "labels": { "app": "web" }, "annotations": { "vm.example/size": "big", "other": "x" } },
        "spec": { "nodeName": "node-1", "runtimeClassName": "own", "containers": [web] } });
    kubectl.feed("create --filename=-", &class.to_string())?;
    eventually("the class is known", || {
        kubectl.feed("create --filename=-", &pod.to_string())
    })?;
    kubectl.run("expose pod web --type=NodePort --port=80")?;
    kubectl.run("wait --for=condition=Ready pod/web --timeout=120s")?;
    let status = kubectl.get("pod web")?["status"].take();
    assert_eq!(status["podIP"], "10.244.77.2");
    let url = format!(
        "http://{}:8080",
        status["hostIP"].as_str().unwrap_or_default()
    );
    eventually("the pod is reached at the node port", || {
        let output = run(
            "curl",
            &["--silent", "--noproxy", "*", "--max-time", "2", &url],
            None,
        )?;
        if output.stdout.contains("hello") {
            Ok(())
        } else {
            Err(output.stdout.into())
        }
    })?;

    eventually("only the parts that are on have endpoints", || {
        let slices = kubectl.run("get endpointslices --namespace=kube-system --output=name")?;
        if slices.contains("kube-proxy-") && !slices.contains("kube-dns-9153") {
            Ok(())
        } else {
            Err(slices.into())
        }
    })?;

    let specs = fs::read(root.join("specs"))?;
    let specs = serde_json::Deserializer::from_slice(&specs)
        .into_iter()
        .collect::<serde_json::Result<Vec<Value>>>()?;
    let [sandbox, container] = [&specs[0]["annotations"], &specs[1]["annotations"]];
    assert_eq!(
        sandbox["io.kubernetes.cri.sandbox-memory"],
        (64 << 20).to_string(),
        "without the overhead"
    );
    assert_eq!(
        [
            &sandbox["vm.example/size"],
            &container["io.kubernetes.cri.container-name"]
        ],
        ["big", "web"]
    );
    assert!(sandbox["other"].is_null());
    kubectl.run("delete pod web")?;
    life_cycle::purge(world)
}
