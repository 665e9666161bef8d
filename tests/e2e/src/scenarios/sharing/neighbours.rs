//! One tenant does not stop the pods, logs and ports of the others.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde_json::{Value, json};

use crate::scenarios::World;
use crate::scenarios::asking::{Asker, nodes};
use crate::scenarios::pods::{create, event, idle, phase, shell};
use crate::scenarios::services::{service, text};

pub const SCENARIOS: [Scenario<World>; 4] = [
    Scenario::beside(
        "neighbours-cve-2020-8554-services-capture-nothing",
        captured_addresses,
    ),
    Scenario::beside(
        "neighbours-cve-2021-25741-sub-paths-stay-in-their-volume",
        swapped_sub_path,
    ),
    Scenario::beside("neighbours-odd-files-stop-nobody", odd_files),
    Scenario::beside("neighbours-followed-logs-have-a-limit", followed_logs),
];

fn on_first_node(world: &World) -> Result<Value> {
    let mut spec = idle(world)?;
    spec["nodeName"] = json!("node-1");
    Ok(spec)
}

fn agent_directory(world: &World) -> PathBuf {
    world
        .cluster
        .root()
        .join("var/lib/keelson/nodes/node-1/agent")
}

fn serve(world: &World, kubectl: &Kubectl, name: &str, host_port: Option<u16>) -> Result<()> {
    let ports = json!([{ "containerPort": 80, "hostPort": host_port }]);
    let container = json!({ "name": "main", "image": world.image("peer:1")?, "ports": ports });
    create(
        kubectl,
        name,
        json!({ "nodeName": "node-1", "containers": [container] }),
    )?;
    phase(kubectl, name, "Running")
}

fn captured_addresses(world: &World) -> Result<()> {
    let (victim, thief) = (
        world.namespace("capture-victim")?,
        world.namespace("capture-a-thief")?,
    );
    serve(world, &victim, "victim", Some(8555))?;
    serve(world, &thief, "thief", None)?;
    let node = nodes(&victim)?.remove(0);
    let to = |pod: &str, address: &str, port: u64| json!({ "selector": { "run": pod }, "externalIPs": [address], "ports": [{ "port": port, "targetPort": 80 }] });
    let cluster_ip = text(
        &service(&victim, "victim", &to("victim", &node, 8554))?,
        "/spec/clusterIP",
    )?;
    let only_victim = BTreeSet::from(["victim".to_owned()]);
    world.served_by(
        &Asker::Outside,
        "tcp",
        &format!("{node}:8554"),
        &only_victim,
    )?;

    let pod_ip = text(&victim.get("pod victim")?, "/status/podIP")?;
    let api = text(
        &victim.within("default").get("service kubernetes")?,
        "/spec/clusterIP",
    )?;
    let agent: u64 = text(
        &victim.get("node node-1")?,
        "/status/daemonEndpoints/kubeletEndpoint/Port",
    )?
    .parse()?;
    let in_range = "lies in the range of the cluster's Services or pods";
    for (name, address, port, why) in [
        ("api", &api, 443, in_range),
        ("cluster-ip", &cluster_ip, 8554, in_range),
        ("pod", &pod_ip, 80, in_range),
        (
            "older",
            &node,
            8554,
            "another Service has this address and port",
        ),
        (
            "host-port",
            &node,
            8555,
            "a pod of another namespace has this hostPort",
        ),
        ("agent", &node, agent, "the cluster itself uses this port"),
    ] {
        service(&thief, name, &to("thief", address, port))?;
        event(&thief, name, "AddressNotServed", why)?;
    }
    service(
        &thief,
        "balancer",
        &json!({ "type": "LoadBalancer", "ports": [{ "port": agent }] }),
    )?;
    event(
        &thief,
        "balancer",
        "SyncLoadBalancerFailed",
        "is in use by the cluster itself",
    )?;
    for (name, port, why) in [
        ("host-agent", agent, "a process of the node"),
        ("host-older", 8554, "a Service"),
    ] {
        let mut spec = on_first_node(world)?;
        spec["containers"][0]["ports"] = json!([{ "containerPort": 80, "hostPort": port }]);
        create(&thief, name, spec)?;
        event(
            &thief,
            name,
            "FailedCreatePodSandBox",
            &format!("is in use by {why}"),
        )?;
    }
    // An exec into a pod passes through the agent's port.
    for target in [
        format!("{node}:8554"),
        format!("{node}:8555"),
        format!("{cluster_ip}:8554"),
        format!("{pod_ip}:80"),
    ] {
        for asker in [Asker::Pod(&thief, "thief"), Asker::Node(2)] {
            world.served_by(&asker, "tcp", &target, &only_victim)?;
        }
    }
    thief.run("delete service,pod --all --wait=false")?;
    victim
        .run("delete service,pod --all --wait=false")
        .map(drop)
}

/// A directory of a volume keeps changing places with a symlink to the node's root while containers
/// start with it as their subPath.
///
/// The exchange is atomic, as in the exploit. If the name were missing for a moment, the agent
/// would create a directory there, whose removal fails a container's start and puts it in back-off
/// for minutes.
fn swapped_sub_path(world: &World) -> Result<()> {
    let kubectl = world.namespace("swapped-sub-path")?;
    let volume = world.cluster.root().join("swapped");
    let (sub_path, other) = (volume.join("d"), volume.join("other"));
    std::fs::create_dir_all(other.join("mine"))?;
    std::os::unix::fs::symlink("/", &sub_path)?;
    let swap = || {
        renameat2(
            AT_FDCWD,
            &sub_path,
            AT_FDCWD,
            &other,
            RenameFlags::RENAME_EXCHANGE,
        )
    };

    let (names, image) = (["a", "b", "c", "d"], world.image("busybox:1")?);
    let reader = |name: &str| {
        json!({ "name": name, "image": image, "command": ["sleep", "3600"],
            "volumeMounts": [{ "name": "v", "mountPath": "/sub", "subPath": "d" }] })
    };
    let mut spec = on_first_node(world)?;
    spec["volumes"] = json!([{ "name": "v", "hostPath": { "path": volume } }]);
    spec["containers"] = names.map(reader).into();

    create(&kubectl, "linked", spec.clone())?;
    assert_eq!(
        running_once_all_were_tried(&kubectl, "linked")?,
        0,
        "a container has started with the symlink"
    );
    kubectl.run("delete pod linked --wait=false")?;

    std::thread::scope(|scope| {
        let race = scope.spawn(|| {
            create(&kubectl, "race", spec)?;
            running_once_all_were_tried(&kubectl, "race")
        });
        while !race.is_finished() || sub_path.is_symlink() {
            swap()?;
            std::thread::sleep(Duration::from_millis(1));
        }
        race.join().expect("nothing in there panics")
    })?;
    for name in names {
        let seen = eventually("the container runs", || {
            kubectl.run(&format!("exec race -c {name} -- ls /sub"))
        })?;
        assert_eq!(
            seen.trim(),
            "mine",
            "container {name} sees outside its volume"
        );
    }
    kubectl.run("delete pod race --wait=false").map(drop)
}

/// Waits until each container of the pod runs or was refused, and returns how many run.
fn running_once_all_were_tried(kubectl: &Kubectl, pod: &str) -> Result<usize> {
    eventually("each container was tried", || {
        let status = kubectl.get(&format!("pod {pod}"))?["status"].take();
        let containers = status["containerStatuses"]
            .as_array()
            .ok_or("no statuses")?;
        let (running, others): (Vec<_>, Vec<_>) = containers
            .iter()
            .partition(|it| it["state"]["running"].is_object());
        let are_refused = others
            .iter()
            .all(|it| it["state"]["waiting"]["reason"] == "CreateContainerConfigError");
        if are_refused {
            Ok(running.len())
        } else {
            Err(status.to_string().into())
        }
    })
}

fn odd_files(world: &World) -> Result<()> {
    let kubectl = world.namespace("odd-files")?;
    // A subPath whose real name is not UTF-8 stands in the node's mount table, and the tree is
    // deeper than any path is long.
    let script = r#"cd /v; odd=$(printf '\377'); mkdir $odd; ln -s $odd sub; mkfifo pipe
        chain=$(seq 700 | sed 's/.*/d/' | tr '\n' /); mkdir top
        for _ in 1 2 3 4 5; do mkdir -p new/$chain; mv top new/$chain; mv new top; done"#;
    let mut spec = on_first_node(world)?;
    spec["volumes"] = json!([{ "name": "v", "emptyDir": {} }]);
    spec["initContainers"] = json!([{ "name": "make", "image": world.image("busybox:1")?,
        "command": ["sh", "-ec", script], "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }]);
    spec["containers"][0]["volumeMounts"] =
        json!([{ "name": "v", "mountPath": "/sub", "subPath": "sub" }]);
    let mut from_pipe = idle(world)?["containers"][0].take();
    from_pipe["name"] = json!("from-pipe");
    let mut doubling = from_pipe.clone();
    from_pipe["env"] = json!([{ "name": "A", "valueFrom": { "fileKeyRef": { "volumeName": "v", "path": "pipe", "key": "A" } } }]);
    let mut variables = vec![json!({ "name": "A", "value": "x" })];
    variables.extend((0..50).map(|_| json!({ "name": "A", "value": "$(A)$(A)" })));
    (doubling["name"], doubling["env"]) = (json!("doubling"), variables.into());
    spec["containers"] = json!([spec["containers"][0], from_pipe, doubling]);
    create(&kubectl, "odd", spec)?;
    event(&kubectl, "odd", "Failed", "it is not a regular file")?;
    event(&kubectl, "odd", "Failed", "would be larger than 8 MiB")?;
    eventually("the container with the subPath runs", || {
        kubectl.run("exec odd -c main -- true")
    })?;

    create(&kubectl, "other", on_first_node(world)?)?;
    phase(&kubectl, "other", "Running")?;
    assert_eq!(
        shell(&kubectl, "other", "head -c 10 /proc/interrupts | wc -c")?,
        "0"
    );
    let root = world.cluster.root();
    for directory in [
        agent_directory(world),
        root.join("var/log/pods"),
        root.join("run/keelson/node-1/shm"),
    ] {
        assert_eq!(
            directory.metadata()?.permissions().mode() & 0o007,
            0,
            "{} is open",
            directory.display()
        );
    }
    for name in ["other", "odd"] {
        let uid = text(&kubectl.get(&format!("pod {name}"))?, "/metadata/uid")?;
        kubectl.run(&format!("delete pod {name} --timeout=120s"))?;
        assert!(!agent_directory(world).join("pods").join(uid).exists());
    }
    Ok(())
}

fn followed_logs(world: &World) -> Result<()> {
    const LIMIT: usize = 256;
    let (greedy, other) = (
        world.namespace("many-followers")?,
        world.namespace("one-follower")?,
    );
    let mut spec = on_first_node(world)?;
    spec["containers"][0]["command"] = json!(["sh", "-c", "echo hello; sleep 3600"]);
    for kubectl in [&greedy, &other] {
        create(kubectl, "talker", spec.clone())?;
        phase(kubectl, "talker", "Running")?;
    }
    let follow = |namespace: &str| {
        greedy.api.begin(
            "GET",
            &format!("/api/v1/namespaces/{namespace}/pods/talker/log?follow=true"),
            &[],
            b"",
        )
    };
    let held = (0..LIMIT)
        .map(|_| follow("many-followers"))
        .collect::<Result<Vec<_>>>()?;
    assert!(held.iter().all(|(response, _)| response.code == 200));
    let (refused, mut body) = follow("many-followers")?;
    let mut status = String::new();
    body.read_to_string(&mut status)?;
    assert!(
        refused.code == 429 && status.contains("256 followed logs"),
        "{status}"
    );
    assert_eq!(follow("one-follower")?.0.code, 200);
    assert_eq!(greedy.run("logs talker")?.trim(), "hello");
    assert_eq!(shell(&greedy, "talker", "echo in")?, "in");
    drop(held);
    eventually("followers that have gone count no more", || {
        match follow("many-followers")?.0.code {
            200 => Ok(()),
            code => Err(code.to_string().into()),
        }
    })?;
    greedy.run("delete pod talker --wait=false")?;
    other.run("delete pod talker --wait=false").map(drop)
}
