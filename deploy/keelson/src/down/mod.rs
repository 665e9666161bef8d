//! `keelson down`: stops processes and containers, and unmounts what pods had; with `--purge`
//! nothing of the cluster is left on the machine.

mod handover;
mod loop_devices;
mod removal;
mod unmount;
mod volumes;

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;

use keelson_files::mounts::Mount;
use keelson_machine::cluster::{Cluster, Layout, Mark};
use keelson_machine::host::containers::remove_group;
use keelson_machine::host::mounts::real;
use keelson_machine::host::{Table, mounts, network, slot};
use keelson_machine::plan::containerd;
use keelson_machine::processes::unit;
use keelson_machine::{files, host, plan};
use keelson_supervisor::daemon::{self, SHORT_GRACE, end_containers};
use keelson_terminal::{Progress, Result, say};
pub use removal::erase_keys;

use crate::doctor::disks;
use crate::installation::person;

/// A pod may ask for years.
const MAX_GRACE: u32 = 3600;

#[derive(clap::Args)]
pub struct Options {
    /// Also delete the cluster: its data, configuration, mounts, namespaces, cgroups, links,
    /// routes, nft tables
    #[arg(long)]
    pub purge: bool,
    /// Do not ask before the purge deletes volumes; without a terminal this is required
    #[arg(long, short, requires = "purge")]
    yes: bool,
    /// Upper limit for each pod's termination grace period; 0 kills pods at once [default: 3600,
    /// with --purge 10]
    #[arg(long, value_name = "SECONDS")]
    grace_period: Option<u32>,
}

impl Options {
    pub fn with_grace(grace_period: Option<u32>) -> Self {
        Self {
            purge: false,
            yes: false,
            grace_period,
        }
    }
}

pub async fn down(layout: &Layout, options: &Options) -> Result<()> {
    let purge = options.purge;
    let grace = options
        .grace_period
        .unwrap_or(if purge { SHORT_GRACE } else { MAX_GRACE });
    let Some(cluster) = Cluster::load(layout)? else {
        if purge && Mark::Joining.is_set(layout) {
            remove(layout).await?;
        }
        say!("There is no cluster below {}.", layout.root().display());
        return Ok(());
    };
    host::need_root()?;
    let alone = removal::lock_out_joins(layout)?;
    if alone.is_some() && !Mark::Removed.is_set(layout) {
        say!("This machine has joined again meanwhile, and goes on.");
        return Ok(());
    }
    if purge {
        let unmounted = spared(layout, &Table::read()?);
        volumes::confirm_purge(layout, &cluster, &unmounted, options.yes).await?;
    }
    let mut progress = Progress::new(if purge { 5 } else { 3 });
    stop_cluster(layout, &cluster, grace, &mut progress).await?;
    let table = Table::read()?;
    if !purge {
        say!(
            "\nThe cluster is stopped. `keelson up` starts it again; `keelson down --purge` removes it."
        );
        let state = real(&layout.state());
        let disks = points(
            table
                .within(&state)
                .filter(|mount| mount.point != state)
                .collect(),
        );
        if !disks.is_empty() {
            say!(
                "Unmount these disks before you move or delete {}: {}",
                layout.state().display(),
                listed(&disks)
            );
        }
        return Ok(());
    }
    let (unmounted, linked) = (spared(layout, &table), disks::link_targets(layout));
    progress
        .step(
            "Removing network, mounts and cgroups",
            remove_kernel_state(layout, &cluster),
        )
        .await?;
    progress
        .step("Removing the data", async {
            remove_files(layout, &cluster)
        })
        .await?;
    if unmounted.is_empty() && linked.is_empty() {
        say!("\nNothing of the cluster is left.");
    }
    if !unmounted.is_empty() {
        say!(
            "\nWhat was mounted here has been unmounted, and keeps its files: {}",
            listed(&unmounted)
        );
    }
    if !linked.is_empty() {
        say!(
            "\nLinks are not followed. Remove the cluster's files yourself from: {}",
            listed(&linked)
        );
    }
    Ok(())
}

async fn stop_cluster(
    layout: &Layout,
    cluster: &Cluster,
    grace: u32,
    progress: &mut Progress,
) -> Result<()> {
    unit::cancel_start(layout)?;
    let with_volumes = if grace > 0 {
        handover::to_standbys(layout, cluster, grace).await
    } else {
        Vec::new()
    };
    let facts = host::facts();
    progress
        .step(
            "Stopping the containers",
            stop_containers(layout, cluster, &facts, grace),
        )
        .await?;
    handover::send_last_writes(layout, cluster, &facts, &with_volumes).await;
    let stopped = progress
        .step(
            "Stopping the processes",
            daemon::stop(layout, cluster, &facts),
        )
        .await;
    let erased = erase_keys(layout, cluster).await;
    stopped?;
    progress
        .step(
            "Unmounting the pods' volumes",
            unmount::all(layout, cluster),
        )
        .await?;
    erased?;
    daemon::check_no_container_is_left(cluster).await
}

/// Stops the cluster, if there is one, and gives no advice. `grace` is in seconds.
pub async fn stop(layout: &Layout, grace: u32) -> Result<()> {
    let Some(cluster) = Cluster::load(layout)? else {
        return Ok(());
    };
    stop_cluster(layout, &cluster, grace, &mut Progress::unnumbered()).await
}

/// Removes a stopped cluster, or the files of one that was never completed, without asking.
pub async fn remove(layout: &Layout) -> Result<()> {
    if let Some(cluster) = Cluster::load(layout)? {
        remove_kernel_state(layout, &cluster).await?;
        return remove_files(layout, &cluster);
    }
    mounts::unmount(|table| in_the_way(layout, table))?;
    let directories = [
        layout.pki(),
        layout.state(),
        layout.runtime(),
        layout.logs(),
        layout.configuration(),
    ];
    directories
        .iter()
        .try_for_each(|directory| files::remove_with_parents(directory, layout.root()))
}

fn points(mounts: Vec<&Mount>) -> Vec<PathBuf> {
    mounts
        .into_iter()
        .map(|mount| mount.point.clone())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

fn listed(paths: &[PathBuf]) -> String {
    paths
        .iter()
        .map(|path| path.display().to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Ends the agents first, so that nothing starts containers anew, then every container of every
/// node.
async fn stop_containers(
    layout: &Layout,
    cluster: &Cluster,
    facts: &plan::Facts,
    grace: u32,
) -> Result<()> {
    daemon::stop_agents(layout, cluster, facts).await;
    end_containers(layout, cluster, facts, grace).await;
    Ok(())
}

async fn remove_kernel_state(layout: &Layout, cluster: &Cluster) -> Result<()> {
    host::wireguard::remove(layout, cluster).await?;
    network::remove(cluster).await?;
    host::udev::remove_rule(cluster.slot)?;
    mounts::unmount(|table| in_the_way(layout, table))?;
    for node in cluster.node_names() {
        remove_group(&cluster.cgroup_root(&node));
    }
    // The cluster's own group, above those of its nodes.
    if let Some((cluster_group, _)) = cluster.cgroup_root("").rsplit_once('/') {
        remove_group(cluster_group);
    }
    Ok(())
}

/// The mounts through which a purge would delete. A disk that somebody has given to one of the
/// cluster's main directories is not among them: it stays, to be emptied, or else its data would
/// outlive the purge.
fn in_the_way<'a>(layout: &Layout, table: &'a Table) -> Vec<&'a Mount> {
    let mut removed = vec![
        layout.configuration(),
        layout.state(),
        layout.runtime(),
        layout.logs(),
    ];
    let (store, nodes) = (layout.state().join("store"), layout.state().join("nodes"));
    let mut emptied = [
        removed.clone(),
        files::entries(&nodes),
        vec![layout.pki(), store.clone(), nodes.clone()],
    ]
    .concat();
    emptied.extend(
        files::entries(&store)
            .into_iter()
            .filter(|member| member.join("member.json").exists()),
    );
    emptied.extend(
        files::names(&nodes)
            .iter()
            .map(|node| containerd::root(layout, node)),
    );
    let emptied: Vec<PathBuf> = emptied.iter().map(|directory| real(directory)).collect();
    let is_ours = is_of_our_pods(layout);
    removed.extend(
        files::names(&layout.pod_logs())
            .iter()
            .filter(|name| is_ours(name))
            .map(|name| layout.pod_logs().join(name)),
    );
    // What lies where a link leads may be somebody else's, and is not removed.
    let within = removed
        .iter()
        .filter(|directory| !directory.is_symlink())
        .flat_map(|directory| table.within(directory));
    within
        .filter(|mount| !emptied.contains(&mount.point))
        .collect()
}

/// The mounts whose files outlive a purge. An agent may have bound its directory to itself, which
/// saves none.
fn spared(layout: &Layout, table: &Table) -> Vec<PathBuf> {
    points(
        in_the_way(layout, table)
            .into_iter()
            .filter(|mount| !table.is_bound_to_itself(mount))
            .collect(),
    )
}

/// For the name of a pod's log directory, `<namespace>_<name>_<uid>`.
fn is_of_our_pods(layout: &Layout) -> impl Fn(&str) -> bool + use<> {
    let nodes = files::entries(&layout.state().join("nodes"));
    let pods: HashSet<String> = nodes
        .iter()
        .flat_map(|node| files::names(&node.join("agent/pods")))
        .collect();
    move |name| {
        name.rsplit('_')
            .next()
            .is_some_and(|uid| pods.contains(uid))
    }
}

fn remove_files(layout: &Layout, cluster: &Cluster) -> Result<()> {
    person::take_back(layout, cluster)?;
    remove_pod_logs(layout)?;
    for directory in [layout.state(), layout.runtime(), layout.logs()] {
        files::remove_with_parents(&directory, layout.root())?;
    }
    slot::release(cluster.slot)?;
    // The configuration last: while it is there, a purge that was cut short can be run again.
    files::remove_with_parents(&layout.configuration(), layout.root())
}

/// Removes only the logs of this cluster's pods: other clusters may keep theirs in the same
/// directory.
fn remove_pod_logs(layout: &Layout) -> Result<()> {
    let is_ours = is_of_our_pods(layout);
    for name in files::names(&layout.pod_logs())
        .iter()
        .filter(|name| is_ours(name))
    {
        files::remove_with_parents(&layout.pod_logs().join(name), layout.root())?;
    }
    for link in files::entries(&layout.container_logs()) {
        let log = std::fs::read_link(&link).unwrap_or_default();
        let pod = log
            .strip_prefix(layout.pod_logs())
            .ok()
            .and_then(|log| log.iter().next()?.to_str().map(str::to_owned));
        if pod.is_some_and(|pod| is_ours(&pod)) {
            files::remove_with_parents(&link, layout.root())?;
        }
    }
    // The directories may be left over from pods that were deleted before the purge.
    for directory in [layout.pod_logs(), layout.container_logs()] {
        files::remove_if_empty(&directory, layout.root());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use keelson_machine::testing::in_a_namespace;

    use super::*;

    #[test]
    fn a_purge_empties_the_disks_of_the_main_directories_and_no_other() {
        in_a_namespace(|layout, shell| {
            let emptied =
                "etc/keelson run/keelson var/lib/keelson/store var/lib/keelson/nodes/n/containerd";
            let spared = [
                "etc/keelson/shared",
                "var/lib/keelson/nodes/n/agent/volumes",
                "var/lib/keelson/store/other",
                "var/log/keelson/archive",
            ];
            shell(&format!(
                "for d in {emptied} {}; do mkdir -p $d; mount -t tmpfs none $d; done",
                spared.join(" ")
            ));
            shell(
                "agent=var/lib/keelson/nodes/m/agent; mkdir -p $agent; mount --bind $agent $agent",
            );
            let table = Table::read().expect("read");
            assert_eq!(
                super::spared(layout, &table),
                spared.map(|below| real(&layout.root().join(below)))
            );
        });
    }
}
