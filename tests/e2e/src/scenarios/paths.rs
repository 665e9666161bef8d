//! `keelson why` and `keelson doctor` name what is wrong between nodes, and their own probes are
//! not counted as flows.

use keelson_harness::{Kubectl, Network, Result, Scenario, Shape, catching, eventually, run};
use serde_json::{Value, json};

use super::explain::report;
use super::{World, life_cycle};

pub const LONG: Scenario<World> = Scenario::apart("paths-between-nodes", paths_between_nodes);

fn paths_between_nodes() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 3,
        members: 1,
        network: Network::Namespaces,
    })?;
    life_cycle::up(&mut world)?;
    catching(|| story(&world)).map_err(|error| format!("{error}\n{}", world.report()).into())
}

fn story(world: &World) -> Result<()> {
    let kubectl = world.namespace("paths")?;
    for node in 1..=3 {
        let (image, location) = (
            world.image("peer:1")?,
            json!({ "spec": { "nodeName": format!("node-{node}") } }),
        );
        kubectl.run(&format!(
            "run pod-{node} --image={image} --overrides={location}"
        ))?;
    }
    kubectl.run("wait --for=condition=Ready pods --all --timeout=120s")?;
    assert_eq!(faults(world, "why")?, [Value::Null; 0]);
    flows_are_only_the_pods(world, &kubectl)?;

    // A policy that selects other pods of the namespace does not keep these from being probed.
    let spec = json!({ "podSelector": { "matchLabels": { "run": "pod-3" } } });
    let policy = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "closed" }, "spec": spec });
    kubectl.feed("create -f -", &policy.to_string())?;
    filter(world, "input", "meta l4proto icmp drop")?;
    assert_eq!(
        faults(world, "why")?,
        [Value::Null; 0],
        "a host may ignore ICMP"
    );
    filter(world, "forward", "drop")?;
    until_fault(world, "PathNotForwarded", "from node-1, node-3 to node-2")?;
    kubectl.run("delete networkpolicy closed")?;
    let port = kubectl.get("node node-2")?["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]
        .to_string();
    filter(world, "input", &format!("tcp dport {port} reject"))?;
    until_fault(world, "PathPortClosed", &port)?;

    kubectl.run("label nodes --all keelson.dev/tunnel=always")?;
    filter(world, "input", "udp dport 4790 drop")?;
    until_fault(world, "PathTunnelBlocked", "from node-1, node-3 to node-2")?;
    let doctor = world.cluster.keelson("doctor", &[])?.stdout;
    assert!(
        doctor.contains("WARN between nodes: the pod network's tunnel"),
        "{doctor}"
    );
    kubectl.run("create rolebinding tenant --clusterrole=admin --user=tenant")?;
    assert_eq!(
        eventually("the tenant may ask", || faults(
            world,
            "why -n paths --as=tenant pod/pod-1"
        ))?,
        [Value::Null; 0]
    );
    filter(
        world,
        "input",
        "udp dport 4790 numgen random mod 10 < 4 drop",
    )?;
    until_fault(
        world,
        "PathLosesPackets",
        "between node-2 and node-1, node-3",
    )?;
    filter(world, "input", "udp dport 4790 meta length > 1400 drop")?;
    until_fault(world, "PathMtuTooSmall", "over 1364 bytes")?;

    std::fs::write(
        world.cluster.configuration().join("config.yaml"),
        "nodeagent: {pod-mtu: 1364}",
    )?;
    let up = world.cluster.keelson("up", &[])?;
    assert!(up.succeeded(), "{up:?}");
    eventually("the advice has helped", || {
        match faults(world, "why")?.first() {
            Some(fault) => Err(fault.to_string().into()),
            None => Ok(()),
        }
    })?;
    kubectl.run(&format!("run later --image={}", world.image("peer:1")?))?;
    assert_eq!(
        eventually("the pod's MTU", || kubectl
            .run("exec later -- cat /sys/class/net/eth0/mtu"))?
        .trim(),
        "1364"
    );
    Ok(())
}

fn flows_are_only_the_pods(world: &World, kubectl: &Kubectl) -> Result<()> {
    kubectl.run("expose pod pod-2 --port=80")?;
    eventually("the Service has its endpoint", || {
        let tried = report(world, "why -n paths --from pod-1 --to pod-2:80 --try", None)?;
        (tried["healthy"] == true)
            .then_some(())
            .ok_or_else(|| tried.to_string().into())
    })?;
    let doctor = world.cluster.keelson("doctor", &[])?.stdout;
    assert!(
        doctor.contains("PASS API from a pod") && doctor.contains("PASS between nodes"),
        "{doctor}"
    );
    let flows = || report(world, "network flows -n paths", None);
    assert_eq!(flows()?["flows"], json!([]));

    let counted = || -> Result<u64> {
        Ok(flows()?["countedSeconds"]
            .as_u64()
            .ok_or("no countedSeconds")?)
    };
    let before = eventually("flows have been counted for a while", || {
        counted().and_then(|seconds| {
            (seconds >= 5)
                .then_some(seconds)
                .ok_or_else(|| "not yet".into())
        })
    })?;
    assert!(
        world
            .cluster
            .keelson("restart", &["nodeproxy".to_owned()])?
            .succeeded()
    );
    assert!(
        counted()? >= before,
        "the kernel counts on while the proxy restarts"
    );
    eventually("the count begins anew when the table is lost", || {
        nft(world, "delete table ip keelson-services")?;
        (counted()? < before)
            .then_some(())
            .ok_or_else(|| "it goes on".into())
    })
}

fn nft(world: &World, script: &str) -> Result<()> {
    let output = run(
        "nsenter",
        &[
            &format!("--net={}", world.cluster.network(2)?),
            "nft",
            script,
        ],
        None,
    )?;
    output
        .succeeded()
        .then_some(())
        .ok_or_else(|| format!("{script}: {output:?}").into())
}

/// Replaces the firewall of node-2 with one rule. The condition keeps Keelson from taking it for a
/// final rejection, and opening it.
fn filter(world: &World, hook: &str, rule: &str) -> Result<()> {
    let empty = "add table inet fault; delete table inet fault; add table inet fault";
    let chain = format!("add chain inet fault c {{ type filter hook {hook} priority 0; }}");
    nft(
        world,
        &format!("{empty}; {chain}; add rule inet fault c iifname != lo {rule}"),
    )
}

fn faults(world: &World, command: &str) -> Result<Vec<Value>> {
    let mut causes: Vec<Value> =
        serde_json::from_value(report(world, command, None)?["causes"].take())?;
    causes.retain(|cause| {
        cause["reason"]
            .as_str()
            .is_some_and(|reason| reason.starts_with("Path"))
    });
    Ok(causes)
}

fn until_fault(world: &World, reason: &str, words: &str) -> Result<()> {
    eventually(&format!("the only fault is {reason}"), || {
        match &faults(world, "why")?[..] {
            [it] if it["reason"] == reason
                && it["object"]["name"] == "node-2"
                && it["message"].to_string().contains(words) =>
            {
                Ok(())
            }
            others => Err(format!("{others:?}").into()),
        }
    })
}
