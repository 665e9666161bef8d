//! Gives a containerd whose database is damaged or deleted a new one. All that it holds can be had
//! again: the agent pulls images and creates containers anew, and loaded images are salvaged from
//! their blobs. Volumes and logs are not containerd's.

use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::{containers, mounts};
use keelson_machine::plan::containerd;
use keelson_machine::processes::{Presence, Record};
use keelson_machine::{files, plan};
use keelson_terminal::{Error, Result};
use keelson_volumes::storage::damage::RUNTIME_RESET_FILE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::databases::{self, Finding};
use super::{aside, loaded_images};

const GRACE_SECONDS: u32 = 10;

pub fn process(node: &str) -> String {
    format!("containerd-{node}")
}

/// There, with the reason, from the decision until the end of a reset.
fn under_way(layout: &Layout, node: &str) -> PathBuf {
    layout.node_state(node).join(RUNTIME_RESET_FILE)
}

/// There while containers may run of which containerd's databases know nothing.
pub fn containers_unknown(layout: &Layout, node: &str) -> PathBuf {
    layout.node_runtime(node).join("containers-unknown")
}

/// The next start of the node's containerd is a reset.
pub fn request(layout: &Layout, node: &str, why: &str) -> Result<()> {
    files::write(&under_way(layout, node), why.as_bytes(), 0o600)
}

/// Erases the database that has the environment of past containers, and so values of Secrets. The
/// next start is a reset.
pub fn erase_database(layout: &Layout, node: &str) -> Result<()> {
    let root = containerd::root(layout, node);
    if root.join(databases::METADATA).exists() {
        files::remove(&root.join(databases::METADATA))?;
        request(
            layout,
            node,
            "its database was erased when the node was removed from its cluster",
        )?;
    }
    aside::remove(&root)
}

/// Records the state of containerd's databases. containerd must have ended.
pub fn note_stop(layout: &Layout, node: &str) {
    if let Err(error) = databases::note_stop(&containerd::root(layout, node)) {
        tracing::warn!(%error, "the next start checks only the structure of containerd's databases");
    }
}

/// What keeps the node's containerd from starting until somebody sees to it.
pub fn obstacle(layout: &Layout, node: &str) -> Option<Error> {
    let waits =
        !under_way(layout, node).exists() && Record::of_running(layout, &process(node)).is_none();
    waits
        .then(|| databases::check(&containerd::root(layout, node)).err())
        .flatten()
}

/// For `keelson status` and `why`.
pub fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let problem = |node: &String| match std::fs::read_to_string(under_way(layout, node)) {
        Ok(why) => Some(format!(
            "{node}: a reset of containerd has not ended yet: {why}"
        )),
        Err(_) => obstacle(layout, node).map(|error| format!("{node}: {error}")),
    };
    cluster.node_names().iter().filter_map(problem).collect()
}

/// Before containerd or the agent starts, whichever is first. Does nothing while containerd runs.
/// Blocks, on a thread of the runtime.
pub fn repair(layout: &Layout, node: &str) -> Result<()> {
    let _alone = files::lock(&layout.node_state(node))?;
    let (root, note) = (containerd::root(layout, node), under_way(layout, node));
    let checked = databases::check(&root);
    // After the check: one that has just been started creates its database before it locks it.
    match Record::find(layout, &process(node)) {
        Presence::Running(_) => return Ok(()),
        Presence::Unknown(error) => return Err(error),
        Presence::Gone => {}
    }
    match checked {
        Ok(Finding::InUse) => return Ok(()),
        _ if note.exists() => {}
        Ok(Finding::Whole(_)) => {}
        Ok(Finding::Damaged(why)) => request(layout, node, &why)?,
        Err(error) => return Err(error),
    }
    if note.exists() || containers_unknown(layout, node).exists() {
        end_containers(layout, node)?;
    }
    if !note.exists() {
        return Ok(());
    }
    tracing::error!(
        node,
        why = files::text(&note).unwrap_or_default(),
        "resetting containerd"
    );
    if root.is_symlink() && !root.exists() {
        files::remove(&root)?;
    }
    files::directory(&root, 0o700)?;
    aside::set_aside(&root, &loaded_images::salvage(layout, node)?)?;
    aside::make_room(&root)?;
    let agent = layout.node_state(node).join("agent");
    files::directory(&agent, 0o750)?;
    // Not a rename: the agent's directory may be a mount.
    files::write(
        &agent.join(RUNTIME_RESET_FILE),
        files::text(&note).unwrap_or_default().as_bytes(),
        0o600,
    )?;
    files::remove(&note)
}

/// With all that containerd, runc and the agent remember of them outside the databases.
fn end_containers(layout: &Layout, node: &str) -> Result<()> {
    // The supervisor starts it again when the lock is free.
    match Record::find(layout, &plan::agent_process(node)) {
        Presence::Running(agent) => _ = kill(Pid::from_raw(agent.pid), Signal::SIGKILL),
        Presence::Unknown(error) => return Err(error),
        Presence::Gone => {}
    }
    let cluster = Cluster::demand(layout)?;
    tokio::runtime::Handle::current().block_on(containers::end_all(
        layout,
        &cluster,
        node,
        GRACE_SECONDS,
    ));
    let state =
        ["containerd", "runc"].map(|name| mounts::real(&layout.node_runtime(node).join(name)));
    let pods = mounts::real(&layout.node_state(node).join("agent/pods"));
    // Containers' roots, and images that pods have as volumes.
    let is_image = |below: &Path| {
        below
            .iter()
            .nth(2)
            .is_some_and(|plugin| plugin == "kubernetes.io~image")
    };
    let is_of_containerd = |point: &Path| {
        state
            .iter()
            .any(|directory| point.starts_with(directory) && point != directory)
            || point.strip_prefix(&pods).is_ok_and(is_image)
    };
    mounts::unmount(|table| {
        table
            .of_pods(layout)
            .into_iter()
            .filter(|it| is_of_containerd(&it.point))
            .collect()
    })?;
    state
        .iter()
        .flat_map(|directory| files::entries(directory))
        .try_for_each(|path| files::remove(&path))?;
    files::remove(&containers_unknown(layout, node))
}
