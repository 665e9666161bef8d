//! Pods reach each other, also across nodes.

use keelson_harness::{Result, Scenario, eventually};

use super::World;
use super::readme::{name_of, pods_of};

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside(
    "pods-reach-each-other-across-nodes",
    across_nodes,
)];

fn across_nodes(world: &World) -> Result<()> {
    let kubectl = world.namespace("across")?;
    kubectl.run(&format!(
        "create deployment web --image={} --replicas=3",
        world.image("nginx:1")?
    ))?;
    kubectl.run("rollout status deployment/web --timeout=180s")?;
    let pods = pods_of(&kubectl, "app=web")?;
    let mut crossings = 0;
    for from in &pods {
        for to in &pods {
            let address = to["status"]["podIP"]
                .as_str()
                .ok_or("a running pod has an address")?;
            let response = kubectl.run(&format!(
                "exec {} -- wget -q -O - http://{address}/",
                name_of(from)?
            ))?;
            assert_eq!(response.trim(), "hello from version 1");
            let client = from["status"]["podIP"]
                .as_str()
                .ok_or("a running pod has an address")?;
            eventually(
                &format!("{address} sees {client} by its own address"),
                || {
                    let log = kubectl.run(&format!("logs {}", name_of(to)?))?;
                    let is_seen = log
                        .lines()
                        .any(|line| line.starts_with(&format!("{client} ")));
                    is_seen.then_some(()).ok_or_else(|| log.into())
                },
            )?;
            crossings += usize::from(from["spec"]["nodeName"] != to["spec"]["nodeName"]);
        }
    }
    assert_eq!(crossings, 6, "three pods on three nodes");
    kubectl.run("delete deployment web").map(drop)
}
