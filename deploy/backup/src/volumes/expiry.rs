//! Frees the room of the snapshots whose backups have been deleted.

use std::collections::BTreeSet;

use keelson_terminal::{Error, Result};
use keelson_volumes::copier::{Job, Kind};

use super::contents::Contents;
use super::copier::run_here;
use super::repository::{Repository, Rights};
use super::series::Series;
use crate::objects::Objects;

/// Prunes the series' repositories and images. `kept_tags` are the tags of the backups that exist.
/// `newest` is the last backup, or `None` if that could not be stored.
pub async fn expire(
    objects: &Objects<'_>,
    series: &Series,
    kept_tags: &BTreeSet<String>,
    newest: Option<&Contents>,
) -> Result<()> {
    // Repacking needs room, and the lack of that may be why a backup fails.
    let may_repack = |path: &str| {
        newest.is_some_and(|it| {
            it.records
                .iter()
                .all(|it| it.repository != path || it.copied.is_ok())
        })
    };
    // A repository without a snapshot may have half of a first backup, which the next one goes on
    // with.
    let is_unused = |path: &str| {
        newest.is_some_and(|it| it.records.iter().all(|record| record.repository != path))
    };
    let mut failures = Vec::new();
    for path in objects.directories(&series.path).await? {
        let mut repository = Repository::new(objects, &path, Rights::All);
        let job = Job::Prune {
            key: series.key(&path),
            kept_tags: kept_tags.clone(),
            may_repack: may_repack(&path),
        };
        let expired = async {
            let is_empty = repository.list(Kind::Snapshot).await?.is_empty()
                || run_here::<usize>(&path, &job, &mut repository, None).await? == 0;
            if is_empty && is_unused(&path) {
                objects.remove_directory(&path).await
            } else {
                Ok(())
            }
        };
        failures.extend(expired.await.err().map(|error| format!("{path}: {error}")));
    }
    failures.extend(
        super::pushed::expire(objects, series, kept_tags)
            .await
            .err()
            .map(|error| error.to_string()),
    );
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Error::new("cannot prune").listing(failures))
    }
}
