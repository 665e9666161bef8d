//! Runs a command beside a cluster, which is purged when the command ends. It has as many nodes as
//! `NODES` says, or one.
//!
//!     with-cluster PROGRAM [ARGUMENT ...]
//!
//! The command finds the cluster by `KUBECONFIG` and `KEELSON_ROOT`. `IMAGE` is a busybox that pods
//! of the namespace `clients` may pull.

use std::process::{Command, ExitCode};

use keelson_e2e::scenarios::World;
use keelson_harness::{Network, Result, Shape};

fn main() -> Result<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let program = words
        .next()
        .ok_or("usage: with-cluster PROGRAM [ARGUMENT ...]")?;
    let nodes = std::env::var("NODES").map_or(Ok(1), |nodes| nodes.parse())?;
    let mut world = World::of(Shape {
        nodes,
        members: 1,
        network: Network::Namespaces,
    })?;
    world.cluster.up(world.shape, &world.flags())?;
    world.start_servers()?;
    world.namespace("clients")?;
    let status = Command::new(program)
        .args(words)
        .env(
            "KUBECONFIG",
            world.cluster.configuration().join("admin.kubeconfig"),
        )
        .env("KEELSON_ROOT", world.cluster.root())
        .env("IMAGE", world.image("busybox:1")?)
        .status()?;
    if status.success() {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("{}", world.report());
    Ok(ExitCode::FAILURE)
}
