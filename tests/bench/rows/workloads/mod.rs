//! What people wait for and what pods cost, on a node of ours and on one of upstream's, with the
//! same containerd and runc. Ours is measured with crun too.
//!
//! The clusters run one after the other, each as the only one of a `tests/sandbox`. So each has the
//! machine to itself, and all that it does to the network and to cgroups ends with it.

mod cpu;
mod figures;
mod memory;
mod steps;
mod upstream;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use figures::Figure;
use keelson_harness::{Cluster, MINDS_NO_FULL_DISK, Network, Result, Shape, allow_crun, peer};
use steps::IMAGE;

use crate::connection::Server;
use crate::table::Table;

/// A rollout has a quarter more pods than replicas, and those that are still ending.
const MAX_PODS: usize = 250;

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Side {
    Keelson,
    /// Keelson with crun as its default runtime.
    Crun,
    Upstream,
}

pub fn measure(pods: usize, seconds: u64, table: &mut Table) -> Result<()> {
    let upstream = in_a_sandbox("upstream", pods, seconds)?;
    for (side, suffix) in [("keelson", ""), ("crun", ", with crun")] {
        for ((what, ours), (_, theirs)) in in_a_sandbox(side, pods, seconds)?.iter().zip(&upstream)
        {
            ours.add_rows(&format!("{what}{suffix}"), theirs, table);
        }
    }
    Ok(())
}

fn in_a_sandbox(side: &str, pods: usize, seconds: u64) -> Result<Vec<(String, Figure)>> {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../sandbox"));
    command.arg(std::env::current_exe()?).args([
        "--side",
        side,
        "--pods",
        &pods.to_string(),
        "--secs",
        &seconds.to_string(),
    ]);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let mut figures = Vec::new();
    for line in BufReader::new(child.stdout.take().ok_or("standard output was piped")?).lines() {
        let (what, figure): (String, Figure) = serde_json::from_str(&line?)?;
        println!("{side}: {what}: {figure}");
        figures.push((what, figure));
    }
    if child.wait()?.success() {
        Ok(figures)
    } else {
        Err(format!("the run on {side} has failed").into())
    }
}

/// Prints each figure as a line of JSON.
pub async fn measure_side(side: Side, pods: usize, seconds: u64) -> Result<()> {
    let directory = std::env::temp_dir();
    if !directory.join(".sandbox").exists() {
        return Err(
            "--side changes mounts and the network, so it runs only in tests/sandbox".into(),
        );
    }
    let image = directory.join("image.tar");
    std::fs::write(&image, peer()?.as_docker_saves_it(IMAGE)?)?;
    let root = directory.join("cluster");
    std::fs::create_dir(&root)?;
    match side {
        Side::Keelson => on_keelson("runc", &root, &image, pods, seconds).await,
        Side::Crun => {
            allow_crun()?;
            on_keelson("crun", &root, &image, pods, seconds).await
        }
        Side::Upstream => {
            let node = upstream::Node::start(&root, &image).await?;
            steps::run(&node.server, pods, seconds)
                .await
                .map_err(|error| format!("{error}\n{}", node.log_tails()).into())
        }
    }
}

async fn on_keelson(
    runtime: &str,
    root: &Path,
    image: &Path,
    pods: usize,
    seconds: u64,
) -> Result<()> {
    let mut cluster = Cluster::at(root)?;
    let mut flags = MINDS_NO_FULL_DISK.map(str::to_owned).to_vec();
    flags.extend([
        format!("nodeagent=--max-pods={MAX_PODS}"),
        format!("nodeagent=--default-runtime={runtime}"),
    ]);
    cluster.up(
        Shape {
            nodes: 1,
            members: 1,
            network: Network::Host,
        },
        &flags,
    )?;
    cluster.keelson("images", &["load".to_owned(), image.display().to_string()])?;
    // It ends with the sandbox, which is quicker than to remove the Job's pods one by one.
    cluster.keep();
    let server = Server::new(&cluster.configuration(), super::api_port(&cluster)?)?;
    steps::run(&server, pods, seconds)
        .await
        .map_err(|error| format!("{error}\n{}", cluster.log_tails()).into())
}
