//! `why` names a mistaken setting of a node, and when it came. The node takes no new pods then, so this comes last.

use super::{World, report};
use crate::harness::{Result, eventually};

pub fn run(world: &World) -> Result<()> {
    let settings =
        "nodeagent: {eviction-soft: {memory.available: 90000Gi}, eviction-soft-grace-period: {memory.available: 1h}}";
    std::fs::write(world.cluster.configuration().join("config.yaml"), settings)?;
    let up = world.cluster.keelson("up", &[])?;
    assert!(up.succeeded(), "{up:?}");
    eventually("the threshold and its change are named", || {
        let cause = report(world, "why node/node-1", None)?["causes"][0].clone();
        let has_change =
            cause["changes"].to_string().contains("eviction-soft from nothing to memory.available<90000Gi");
        if cause["reason"] == "EvictionThreshold" && has_change { Ok(()) } else { Err(format!("{cause:#}").into()) }
    })
}
