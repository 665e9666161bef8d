//! Restores a claim's files into a directory of this machine, which needs no cluster.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_machine::api;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Error, Result, say};
use keelson_volumes::copier::{Fill, Job, RestoreOptions, Restored, Size, TOP, UNFINISHED};

use super::checks;
use super::options::Options;
use crate::objects::Objects;
use crate::volumes::copier::{self, Agent};
use crate::volumes::{Record, Repository, Rights};

/// The machine's cluster may be down.
const AGENT_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn extract(
    layout: &Layout,
    objects: &Objects<'_>,
    record: &Record,
    directory: &Path,
    options: &Options,
) -> Result<()> {
    let (snapshot, path) = (
        options.copy_in(record)?.snapshot.clone(),
        options.path.clone().unwrap_or_default(),
    );
    // A tenant's setuid programs and devices must not lie where other users of the machine reach
    // them.
    if directory
        .metadata()
        .is_ok_and(|found| found.mode() & 0o077 != 0 || found.uid() != 0)
    {
        return Err(Error::new(format!(
            "other users than root can enter {}",
            directory.display()
        ))
        .hint("name a new directory"));
    }
    let name = Path::new(&path)
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or(TOP)
        .to_owned();
    let (target, is_begun) = (
        directory.join(&name),
        directory.join(UNFINISHED).join(&name).join(TOP).exists(),
    );
    if !is_begun
        && let Ok(Some((node, room))) =
            tokio::time::timeout(AGENT_TIMEOUT, room_of_own_node(layout, directory)).await
        && !record.size().is_some_and(|most| most.fits(room))
    {
        let needed = checks::read_source(objects, record, &path, options).await?;
        checks::require_room(&node, needed, Some(room))
            .map_err(|error| error.hint("name a directory on another disk"))?;
    }
    let options = Some(RestoreOptions {
        skips_damage: options.allow_partial,
        ..RestoreOptions::default()
    });
    let job = Job::Restore {
        key: record.key.clone(),
        snapshot,
        path,
        name,
        image: None,
        options,
    };
    let mut repository = Repository::new(objects, &record.repository, Rights::Read);
    let restored: Restored =
        copier::run_here(&record.title(), &job, &mut repository, Some(directory)).await?;
    // It stays if another restore uses it.
    let _ = std::fs::remove_dir(directory.join(UNFINISHED));
    if !restored.is_new {
        return Err(Error::new(format!("{} exists already", target.display()))
            .hint("name another directory"));
    }
    record.warn_of_shortcomings(&restored.damage);
    say!("Restored {}.", target.display());
    Ok(())
}

/// Returns this machine's node and its room, if the directory is on that node's disk.
async fn room_of_own_node(layout: &Layout, directory: &Path) -> Option<(String, Size)> {
    let name = Cluster::demand(layout)
        .ok()?
        .node_names()
        .into_iter()
        .next()?;
    let device = |path: &Path| {
        Some(
            std::path::absolute(path)
                .ok()?
                .ancestors()
                .find_map(|it| it.metadata().ok())?
                .dev(),
        )
    };
    if device(directory)? != device(&layout.node_state(&name).join("agent/volumes"))? {
        return None;
    }
    let node = api::client(layout)
        .ok()?
        .all::<Node>()
        .get(&name)
        .await
        .ok()?;
    let room = Agent::connect(layout, &node)
        .await
        .ok()?
        .inspect(TOP, Fill::BelowErasure)
        .await
        .ok()?
        .room?;
    Some((name, room))
}
