//! `why` names mistakes in a machine's own files: one that only `keelson status` knows, and a
//! setting with the time of its change.

use keelson_harness::{Result, eventually};

use super::{World, report};

pub fn run(world: &World) -> Result<()> {
    invalid_manifest(world)?;
    excessive_threshold(world)
}

fn invalid_manifest(world: &World) -> Result<()> {
    let directory = world.cluster.root().join("var/lib/keelson/manifests");
    std::fs::create_dir_all(&directory)?;
    std::fs::write(directory.join("invalid.yaml"), "{")?;
    eventually("the machine's own finding is named", || {
        let cause = report(world, "why node/node-1", None)?["causes"][0].clone();
        let is_named = cause["reason"] == "MachineFault"
            && cause["message"].to_string().contains("invalid.yaml");
        if is_named {
            Ok(())
        } else {
            Err(format!("{cause:#}").into())
        }
    })?;
    Ok(std::fs::remove_file(directory.join("invalid.yaml"))?)
}

/// The node takes no new pods afterwards.
fn excessive_threshold(world: &World) -> Result<()> {
    let settings = "nodeagent: {eviction-soft: {memory.available: 90000Gi}, eviction-soft-grace-period: {memory.available: 1h}}";
    std::fs::write(world.cluster.configuration().join("config.yaml"), settings)?;
    let up = world.cluster.keelson("up", &[])?;
    assert!(up.succeeded(), "{up:?}");
    eventually("the threshold and its change are named", || {
        let cause = report(world, "why node/node-1", None)?["causes"][0].clone();
        let has_change = cause["changes"]
            .to_string()
            .contains("eviction-soft from nothing to memory.available<90000Gi");
        if cause["reason"] == "EvictionThreshold" && has_change {
            Ok(())
        } else {
            Err(format!("{cause:#}").into())
        }
    })
}
