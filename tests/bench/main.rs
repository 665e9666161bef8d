//! Benchmarks of a whole cluster on this machine, printed as a table. They assert nothing, except
//! [`budget`].
//!
//!     bench [--secs 6] [--only GROUP]... [--root DIR]
//!
//! Makes a cluster of one node and one store member in a directory of its own, measures, and purges
//! it. Every figure is measured in the run that prints it; `--only upstream` adds rows for
//! upstream's API server on the same machine.

mod authority;
mod bare;
mod budget;
mod connection;
mod crowd;
mod inside;
mod load;
mod memory;
mod plain;
mod rows;
mod standalone;
mod table;
mod watch;
mod wires;

use std::path::PathBuf;

use clap::Parser;
use keelson_harness::{Cluster, Network, Result, Shape};
use keelson_process::allocator;

#[global_allocator]
static ALLOCATOR: allocator::Fast = allocator::Fast;

#[derive(Parser)]
struct Options {
    /// Seconds that each closed loop runs; `workloads` watches a node at rest ten times as long
    #[arg(long, default_value_t = 6)]
    secs: u64,
    /// Only rows whose group (api, watch, list, writes, schedule, pods, start, memory) is named;
    /// may be given again. `network` runs only if named, and takes Debian's dnsperf, knot and
    /// unbound (also only if named: `idle`, `upgrade`, `fleet`, `join`, and `killed` and `frozen`,
    /// which take etcd) (`wireguard`: the encrypted network; takes iperf3, wireguard-go and
    /// wireguard-tools) (`upstream`: the groups watch, api, list and writes on upstream's control
    /// plane and `etcd` from the PATH) (`gateway`: beside nginx and Traefik, and with as many
    /// Ingresses as --nodes says; takes nginx and traefik) (and of custom kinds: `definitions`,
    /// `objects`, `rules`) (`sharing`, only by itself: audit, encryption at rest, and priority and
    /// fairness, on an API server without a cluster) (`history`, likewise: what it costs a write
    /// and the disk, and its queries) (`workloads`, likewise: Deployments and a Job, beside
    /// upstream's control plane, kubelet and kube-proxy from the PATH)
    #[arg(long)]
    only: Vec<String>,
    /// Nodes that the groups `placing`, `full`, `heartbeats` and `explain` play; each of these runs
    /// only if named, and alone
    #[arg(long, default_value_t = 5000)]
    nodes: usize,
    /// Replicas of the large Deployments of `workloads`; its large Job has ten times as many pods,
    /// and its small ones run beside a tenth as many and twice as many
    #[arg(long, default_value_t = 100)]
    pods: usize,
    /// How `workloads` runs each cluster in a sandbox of its own
    #[arg(long, hide = true)]
    side: Option<rows::workloads::Side>,
    /// Use the cluster below this directory instead of a new one
    #[arg(long)]
    root: Option<PathBuf>,
    #[command(flatten)]
    counting: budget::Options,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    if let Some(budget) = &options.counting.budget {
        return runtime.block_on(budget::run(budget, &options.counting, &options.only));
    }
    if let Some(side) = options.side {
        return runtime.block_on(rows::workloads::measure_side(
            side,
            options.pods,
            options.secs,
        ));
    }
    if options.only == ["sharing"] || options.only == ["history"] || options.only == ["workloads"] {
        let mut table = table::Table::default();
        match options.only[0].as_str() {
            "history" => runtime.block_on(rows::history::measure(options.secs, &mut table))?,
            "workloads" => rows::workloads::measure(options.pods, options.secs, &mut table)?,
            _ => runtime.block_on(rows::sharing::measure(options.secs, &mut table))?,
        }
        println!("\n{}", table.render());
        return Ok(());
    }
    let directory = tempfile::Builder::new()
        .prefix("keelson-bench-")
        .tempdir_in("/tmp")?;
    let own = options.root.is_none();
    let root = options
        .root
        .clone()
        .unwrap_or_else(|| directory.path().to_owned());
    let mut cluster = Cluster::at(&root)?;
    if own {
        cluster.up(
            Shape {
                nodes: 1,
                members: 1,
                network: Network::Namespaces,
            },
            &keelson_e2e::scenarios::test_flags(),
        )?;
    } else {
        cluster.keep();
    }
    let table = runtime.block_on(rows::measure(
        &cluster,
        options.secs,
        options.nodes,
        &options.only,
    ))?;
    if own {
        cluster.purge()?;
    }
    println!("\n{}", table.render());
    Ok(())
}
