//! Takes one scheduled backup, and deletes those that expire. The backups are numbered, so that a
//! clock that jumps never makes the newest look old.

use std::convert::Infallible;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_membership::incarnation;
use keelson_terminal::{Result, output};

use super::record::{self, View};
use super::{Partial, Schedule, State, writer};
use crate::catalog::Catalog;
use crate::objects::Objects;
use crate::passphrase::Passphrases;
use crate::present::Present;
use crate::retention::{self, Extent, Name};
use crate::shelf::Shelf;
use crate::volumes::{self, Contents, Series};
use crate::{claims, take};

/// After so many deletions that fail, the others wait for the next backup.
const MAX_FAILED_DELETIONS: usize = 10;
const MAX_FLAW_CHARS: usize = 1000;

/// A backup that is stored, whole or partial.
pub struct Saved {
    pub name: String,
    pub contents: Contents,
}

/// Returns the number of a scheduled backup, also if somebody has added to its name in order to
/// keep it.
fn number(name: &str) -> Option<u32> {
    name.split('_').nth(2)?.parse().ok()
}

/// Makes this server the schedule's, in a record that is about to be written.
pub fn adopt(schedule: &mut Schedule, server: &str, store: u64) {
    schedule.mount_point = schedule.shelf.mount_point();
    if let Shelf::S3(bucket) = &mut schedule.shelf {
        bucket.copy_files();
    }
    (
        schedule.state.server,
        schedule.state.store,
        schedule.state.waits_until,
    ) = (server.to_owned(), store, None);
}

/// Takes the next backup. The caller holds the [lock](super::Lock), and has made sure of its
/// [access](writer::access).
pub async fn run(layout: &Layout, schedule: &Schedule, view: &View) -> Result<Saved> {
    let attempt = async {
        let server = Cluster::demand(layout)?.node_names().remove(0);
        let marked = writer::mark(layout, schedule, view.store).await;
        // A bucket may refuse to replace an object. That must not stop backups that go there
        // already.
        if schedule.state.store != view.store {
            marked?;
        }
        let adopted = record::update(layout, |record| {
            record
                .find_mut(&schedule.name)
                .into_iter()
                .for_each(|it| adopt(it, &server, view.store));
        });
        adopted.await?;
        tokio::select! {
            saved = take(layout, schedule) => saved,
            never = keep_marking(layout, schedule, view.store) => match never {},
        }
    };
    let saved = Box::pin(attempt).await;
    match &saved {
        Ok(Saved { name, contents }) => {
            claims::note_saved(layout, &schedule.shelf, name, contents).await
        }
        Err(error) if schedule.volumes.is_some() => {
            claims::note_failed_run(layout, &schedule.shelf, error).await
        }
        Err(_) => {}
    }
    if let Err(error) = claims::look_again(layout, &schedule.shelf).await {
        output::warn(format_args!(
            "Warning: the claims' earlier backups were not checked: {error}"
        ));
    }
    saved
}

/// Shows that this cluster lives during a backup that takes long.
async fn keep_marking(layout: &Layout, schedule: &Schedule, store: u64) -> Infallible {
    loop {
        tokio::time::sleep(schedule.grace() / 3).await;
        let _ = writer::mark(layout, schedule, store).await;
    }
}

async fn take(layout: &Layout, schedule: &Schedule) -> Result<Saved> {
    let names = schedule.shelf.names(&schedule.beginning()).await?;
    let mut numbers = Vec::from_iter(names.iter().filter_map(|name| number(name)));
    let next = numbers.iter().max().unwrap_or(&0).saturating_add(1);
    let Some(settings) = schedule.volumes else {
        let mut contents = volumes::count_left_out(layout).await;
        contents.is_without_volumes = schedule.is_without_volumes;
        let name = store(layout, schedule, next, &mut contents, &mut numbers).await?;
        return Ok(Saved { name, contents });
    };
    let series = Series::derive(
        &schedule.secret,
        &schedule.name,
        "scheduled",
        schedule.passphrase.as_deref(),
    );
    let (objects, tag) = (Objects::open(&schedule.shelf)?, |number: u32| {
        format!("{number:08}")
    });
    let mut contents = volumes::take(layout, &objects, &series, &tag(next), settings).await?;
    contents.secret = Some(schedule.secret.clone());
    volumes::read_back(layout, &objects, &mut contents).await;
    let stored = store(layout, schedule, next, &mut contents, &mut numbers).await;
    // This also runs after a failure: on a full disk, the user makes room by deleting the files of
    // old backups.
    let kept_tags = numbers.into_iter().chain([next]).map(tag).collect();
    if let Err(error) = volumes::expire(
        &objects,
        &series,
        &kept_tags,
        stored.is_ok().then_some(&contents),
    )
    .await
    {
        output::warn(format_args!(
            "Warning: the data of older backups stays, and is tried again after the next one: {error}"
        ));
    }
    Ok(Saved {
        name: stored?,
        contents,
    })
}

/// Saves the backup's file and deletes those that expire, which it takes out of the `numbers` on
/// the shelf.
async fn store(
    layout: &Layout,
    schedule: &Schedule,
    number: u32,
    contents: &mut Contents,
    numbers: &mut Vec<u32>,
) -> Result<String> {
    let (mut names, mut catalog) = (
        schedule.taken().await?,
        Catalog::load(layout, &schedule.shelf, &schedule.name),
    );
    catalog
        .refresh(&names, &Passphrases::known(schedule.passphrase.clone()))
        .await;
    let (present, cluster) = (
        Present::confirmed(layout).await?,
        incarnation::cluster_id(layout)?,
    );
    if schedule.volumes.is_some() {
        let (earlier, new) = (
            catalog.backups(&names),
            contents.summary(cluster.clone(), present.store),
        );
        contents.last_copies = Some(retention::last_snapshots(&earlier, &new));
        contents.before_losses = retention::snapshots_before_losses(&earlier, &new);
    }
    let backup = take::take(
        layout,
        &present,
        schedule.passphrase.as_deref(),
        Some(contents),
    )
    .await?
    .verified()?;
    let time = backup.index.time;
    let flaw = contents
        .flaws()
        .first()
        .map(|flaw| format!("{flaw:.MAX_FLAW_CHARS$}"));
    let extent = match (schedule.volumes, &flaw) {
        (None, _) => Extent::Objects,
        (Some(_), Some(_)) => Extent::Partial,
        (Some(_), None) => Extent::Volumes,
    };
    let name = Name {
        number,
        time,
        extent,
    }
    .file(&schedule.beginning());
    schedule.shelf.put(&name, &backup.file).await?;
    names.push(name.clone());
    catalog.add(&name, contents.summary(cluster.clone(), present.store));
    let note = |state: &mut State| {
        let is_repeated = state.partial.is_some();
        state.partial = flaw.clone().map(|flaw| Partial {
            time,
            flaw,
            is_repeated,
        });
        state.last_good = if flaw.is_none() {
            Some(time)
        } else {
            state.last_good
        };
        (state.problem, state.is_requested) = (None, false);
    };
    let view = record::update_state(layout, &schedule.name, note).await?;
    record::note_last(
        layout,
        view.record
            .find(&schedule.name)
            .and_then(|it| it.state.last_good),
    );
    backup.warn_of_missing();
    let plan = retention::plan(
        &catalog.backups(&names),
        &cluster,
        schedule.keep,
        schedule.periods,
    );
    delete_expired(&schedule.shelf, &plan.expired, numbers).await;
    Ok(name)
}

/// A bucket may lock its objects, or let these keys write and not delete. The new backup is none
/// the worse for it.
async fn delete_expired(shelf: &Shelf, names: &[String], numbers: &mut Vec<u32>) {
    let mut errors = Vec::new();
    for name in names {
        match shelf.remove(name).await {
            // A copy of the file under a longer name has the same number, and keeps the data.
            Ok(()) => {
                _ = numbers
                    .iter()
                    .position(|it| Some(*it) == number(name))
                    .map(|index| numbers.remove(index))
            }
            Err(error) => errors.push(error),
        }
        if errors.len() >= MAX_FAILED_DELETIONS {
            break;
        }
    }
    if let Some(error) = errors.first() {
        output::warn(format_args!(
            "Warning: older backups stay, and are tried again after the next one: {error}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_backup_keeps_its_data_and_is_never_deleted() {
        for (name, expected) in [
            (
                "keelson_node-1_00000012_20300101T000000Z.backup",
                (Some(12), true),
            ),
            (
                "keelson_node-1_00000012_20300101T000000Z.backup.kept",
                (Some(12), false),
            ),
            ("keelson_node-1_12.backup", (None, false)),
            ("Z.backup", (None, false)),
        ] {
            assert_eq!(
                (number(name), Name::parse(name).is_some()),
                expected,
                "{name}"
            );
        }
    }
}
