//! A node that is short of process ids.

use keelson_harness::{Network, Result, Scenario, Shape, catching, eventually};
use serde_json::json;

use super::{create, event, idle, phase, shell, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] =
    [Scenario::apart("pods-are-evicted-for-process-ids", short_of_pids).slow()];

fn short_of_pids() -> Result<()> {
    let mut world = World::of(Shape {
        nodes: 1,
        members: 1,
        network: Network::Namespaces,
    })?;
    catching(|| story(&mut world)).map_err(|error| format!("{error}\n{}", world.report()).into())
}

fn story(world: &mut World) -> Result<()> {
    world.cluster.up(world.shape, &world.flags())?;
    world.start_servers()?;
    let kubectl = world.namespace("pressure")?;
    kubectl.run("create priorityclass important --value=10")?;
    let pods = [
        ("modest", "", 0),
        ("forking", "", 20),
        ("important", "important", 40),
        ("critical", "system-node-critical", 60),
    ];
    for (name, class, children) in pods {
        let mut spec = idle(world)?;
        spec["priorityClassName"] = class.into();
        create(&kubectl, name, spec)?;
        phase(&kubectl, name, "Running")?;
        shell(
            &kubectl,
            name,
            &format!("for _ in $(seq {children}); do sleep 3600 >/dev/null 2>&1 & done"),
        )?;
    }

    // No machine has so many, so the shortage lasts. The disk's threshold is one way to write
    // "none".
    let mut flags = world.flags();
    flags.retain(|flag| !flag.contains("--eviction-hard"));
    flags.push("nodeagent=--eviction-hard=pid.available<1G,nodefs.available<100%".to_owned());
    world.cluster.up(world.shape, &flags)?;
    event(
        &kubectl,
        "important",
        "Evicted",
        "The node was low on resource: pids. Threshold quantity: 1G, available: ",
    )?;
    shows(&kubectl, "important", "/status/reason", &json!("Evicted"))?;
    let order = kubectl.run(
        "get events --field-selector=reason=Evicted --sort-by=.firstTimestamp --output=name",
    )?;
    let order: Vec<_> = order
        .lines()
        .filter_map(|line| line.strip_prefix("event/")?.split('.').next())
        .collect();
    assert_eq!(order, ["forking", "modest", "important"]);
    phase(&kubectl, "critical", "Running")?;
    eventually("the node is tainted for that alone", || {
        match kubectl
            .run("get node node-1 --output=jsonpath={.spec.taints[*].key}")?
            .as_str()
        {
            "node.kubernetes.io/pid-pressure" => Ok(()),
            taints => Err(taints.into()),
        }
    })?;

    let mut spec = idle(world)?;
    spec["nodeName"] = "node-1".into();
    create(&kubectl, "late", spec)?;
    event(
        &kubectl,
        "late",
        "Evicted",
        "The node had condition: [PIDPressure]. ",
    )?;

    kubectl.run("delete pods --all")?;
    world.stop_servers();
    world.cluster.purge()?;
    assert!(
        !world.cluster.root().join("var").exists(),
        "a purge leaves nothing of pods that went before it"
    );
    Ok(())
}
