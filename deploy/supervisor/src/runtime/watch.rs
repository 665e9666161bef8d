//! Notices that a running containerd has lost its files: it would go on with databases that no path
//! leads to.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_machine::cluster::{Cluster, Followed, Layout};
use keelson_machine::plan::containerd;
use keelson_machine::processes::Record;
use keelson_machine::{files, host, plan, processes};
use keelson_process::next_poll;
use keelson_terminal::{Error, Result};

use super::{aside, databases, loaded_images, repair};

const PERIOD: Duration = Duration::from_secs(2);
/// After a containerd has run this long, and has its loaded images again, the files of the one
/// before it go.
const PROVEN_SECONDS: i64 = 3600;

/// The device and the inode.
type Identity = Option<(u64, u64)>;

/// The supervisor's part; never returns.
pub async fn keep(layout: &Layout) {
    // The databases at the last comparison that found containerd to have them open, keyed by node
    // name.
    let mut compared: HashMap<String, Vec<Identity>> = HashMap::new();
    let mut followed = Followed::default();
    loop {
        next_poll(PERIOD).await;
        let Some(cluster) = followed.current(layout) else {
            continue;
        };
        for node in cluster.node_names() {
            if let Err(error) = check(
                layout,
                cluster,
                &node,
                compared.entry(node.clone()).or_default(),
            )
            .await
            {
                tracing::warn!(node, %error, "cannot see to containerd's files");
            }
        }
    }
}

async fn check(
    layout: &Layout,
    cluster: &Cluster,
    node: &str,
    compared: &mut Vec<Identity>,
) -> Result<()> {
    let root = containerd::root(layout, node);
    if !aside::directories(&root).is_empty() {
        let (layout, node) = (layout.clone(), node.to_owned());
        let tidied = keelson_process::spawn_blocking(move || tidy(&layout, &node)).await;
        tidied.map_err(|error| Error::tried("remove what a reset has set aside", error))??;
    }
    let is_in_use = databases::has_database(&root, containerd::OVERLAYFS);
    // containerd creates these only as it starts. The agent replaces what was in them.
    let working = [
        root.join(containerd::CONTENT).join("ingest"),
        root.join(containerd::OVERLAYFS).join("snapshots"),
    ];
    if is_in_use
        && !working.iter().all(|path| path.exists())
        && Record::of_running(layout, &repair::process(node)).is_some()
    {
        if databases::refuse_missing_disk(&root).is_err() {
            restart(layout, cluster, node).await;
            return Ok(());
        }
        working
            .iter()
            .try_for_each(|directory| files::directory(directory, 0o700))?;
    }
    let mut now: Vec<Identity> = databases::names(&root)
        .iter()
        .map(|name| identity(&root.join(name)))
        .collect();
    now.push(identity(&root));
    // One that was created and deleted since the last time would look the same.
    if now == *compared && now.iter().flatten().count() > 2 {
        return Ok(());
    }
    let Some(record) = Record::of_running(layout, &repair::process(node)) else {
        return Ok(());
    };
    let lost = lost_databases(record.pid, &root);
    let Some(first) = lost.first() else {
        *compared = now;
        return Ok(());
    };
    // A disk that was mounted over the directory, or taken from it, has whole databases.
    if lost.iter().all(|path| !path.exists()) && databases::refuse_missing_disk(&root).is_ok() {
        repair::request(
            layout,
            node,
            &format!("{} was deleted while containerd ran", first.display()),
        )?;
    }
    tracing::error!(node, database = %first.display(), "containerd has lost a database; starting it again");
    files::write_volatile(&repair::containers_unknown(layout, node), b"", 0o600)?;
    restart(layout, cluster, node).await;
    Ok(())
}

async fn restart(layout: &Layout, cluster: &Cluster, node: &str) {
    let processes = plan::processes(cluster, layout, &host::facts());
    for process in processes
        .iter()
        .filter(|process| process.name == repair::process(node))
    {
        processes::end_process(layout, process).await;
    }
}

fn tidy(layout: &Layout, node: &str) -> Result<()> {
    let _alone = files::lock(&layout.node_state(node))?;
    let (root, now) = (
        containerd::root(layout, node),
        jiff::Timestamp::now().as_second(),
    );
    let running = Record::of_running(layout, &repair::process(node));
    let is_proven = running.is_some_and(|record| now - record.started_at > PROVEN_SECONDS)
        && loaded_images::problems(layout, node).is_empty();
    if is_proven {
        aside::remove(&root)
    } else {
        aside::make_room(&root)
    }
}

fn identity(path: &Path) -> Identity {
    path.metadata().ok().map(|file| (file.dev(), file.ino()))
}

/// The paths of the databases that a process has open, and that lead to no file now or to another.
fn lost_databases(pid: i32, root: &Path) -> Vec<PathBuf> {
    let names = databases::names(root);
    let lost = |descriptor: PathBuf| {
        let opened = descriptor
            .read_link()
            .ok()?
            .to_string_lossy()
            .trim_end_matches(" (deleted)")
            .to_owned();
        // The kernel's name for it has no links, and begins at its mount if that was detached.
        let is_named = |name: &&String| opened.rsplit('/').next() == name.rsplit('/').next();
        let paths: Vec<PathBuf> = names
            .iter()
            .filter(is_named)
            .map(|name| root.join(name))
            .collect();
        let held = identity(&descriptor).filter(|_| !paths.is_empty())?;
        let is_elsewhere = |path: &PathBuf| match path.metadata() {
            Ok(file) => (file.dev(), file.ino()) != held,
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        };
        paths
            .last()
            .filter(|_| paths.iter().all(is_elsewhere))
            .cloned()
    };
    files::entries(Path::new(&format!("/proc/{pid}/fd")))
        .into_iter()
        .filter_map(lost)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_lost_when_its_path_leads_elsewhere() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join(&databases::names(root.path())[0]);
        files::write(&path, b"1", 0o600)?;
        let file = std::fs::File::open(&path).expect("opened");
        let mut holder = std::process::Command::new("sleep")
            .arg("1d")
            .stdin(file)
            .spawn()
            .expect("started");
        let lost = || lost_databases(holder.id().cast_signed(), root.path());
        let whole = lost();
        let replaced = files::write(&path, b"2", 0o600).map(|()| lost());
        let deleted = files::remove(root.path()).map(|()| lost());
        holder.kill().and_then(|()| holder.wait()).expect("ended");
        assert_eq!(
            [whole, replaced?, deleted?],
            [vec![], vec![path.clone()], vec![path]]
        );
        Ok(())
    }
}
