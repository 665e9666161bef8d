//! Records the outcomes of backups and verifications in the volumes' ledgers.

use std::collections::HashMap;

use jiff::Timestamp;
use keelson_client::storage::claim_of;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result, output};
use keelson_volumes::backups::{Failure, Ledger, Saved, State};

use super::cluster::{API_TIMEOUT, SHORT_TIMEOUT, Volumes, ledger_of};
use super::destination::{Destination, Finding, place_of};
use super::states::states;
use crate::Shelf;
use crate::retention::Name;
use crate::volumes::{Contents, Record};

const MAX_DETAIL_CHARS: usize = 400;

fn shortened(text: &str) -> String {
    text.chars().take(MAX_DETAIL_CHARS).collect()
}

fn warn_if_unrecorded(outcome: Result<()>) {
    if let Err(error) = outcome {
        output::warn(format_args!(
            "Warning: the claims' states do not show this backup: {error}"
        ));
    }
}

/// Notes a backup that has just been stored on the shelf under this name.
pub async fn note_saved(layout: &Layout, shelf: &Shelf, name: &str, contents: &Contents) {
    if !contents.records.is_empty() || !contents.lacking.is_empty() {
        warn_if_unrecorded(record_backup(layout, shelf, name, contents).await);
    }
}

async fn record_backup(
    layout: &Layout,
    shelf: &Shelf,
    name: &str,
    contents: &Contents,
) -> Result<()> {
    let (volumes, destination) = (
        Volumes::list(layout, API_TIMEOUT).await?,
        Destination::open(layout, shelf)?,
    );
    let (of_file, place) = (destination.fingerprint(name).await, &destination.place);
    let failure = |error: &str| {
        let is_scheduled = Name::parse(name).is_some();
        Some(Failure {
            place: place.clone(),
            is_scheduled,
            time: Timestamp::now(),
            error: shortened(error),
        })
    };
    for record in &contents.records {
        let Some(volume) = volumes.find(&record.volume) else {
            continue;
        };
        let Some(copied) = record
            .copied
            .as_ref()
            .ok()
            .filter(|copied| copied.flaws.is_empty())
        else {
            let is_read_back_in_doubt = record.copied.is_ok() && record.read_back.is_none();
            let fail = |ledger: &mut Ledger| {
                ledger.failure = failure(&record.flaws().join("; "));
                if is_read_back_in_doubt {
                    ledger.distrust_repository(&place.location, &record.repository);
                }
            };
            volumes.update(volume, fail).await?;
            continue;
        };
        let saved = destination
            .describe((name, &of_file), &record.volume, &record.repository, copied)
            .await;
        volumes
            .update(volume, |it| {
                it.add_backup(Saved {
                    read_back: record.read_back,
                    ..saved.clone()
                })
            })
            .await?;
    }
    let lacking: HashMap<_, _> = contents.lacking.iter().cloned().collect();
    for volume in &volumes.all {
        let title = claim_of(volume)
            .and_then(|it| Some(format!("{}/{}", it.namespace.as_ref()?, it.name.as_ref()?)));
        if let Some(reason) = title.and_then(|title| lacking.get(&title)) {
            volumes
                .update(volume, |ledger| ledger.failure = failure(reason))
                .await?;
        }
    }
    Ok(())
}

/// Notes that a scheduled backup with volumes has failed before it was stored.
pub async fn note_failed_run(layout: &Layout, shelf: &Shelf, error: &Error) {
    // The run may have failed because the API server is down, and its own error says so.
    let _ = record_failed_run(layout, shelf, shortened(&error.to_string())).await;
}

async fn record_failed_run(layout: &Layout, shelf: &Shelf, error: String) -> Result<()> {
    let (volumes, mut claims) = (
        Volumes::list(layout, SHORT_TIMEOUT).await?,
        states(layout, API_TIMEOUT).await?,
    );
    claims.retain(|claim| !matches!(claim.report.state, State::NoData | State::OptedOut));
    let failure = Failure {
        place: place_of(layout, shelf)?,
        is_scheduled: true,
        time: Timestamp::now(),
        error,
    };
    for volume in &volumes.all {
        let Some(own) = claim_of(volume) else {
            continue;
        };
        if !claims.iter().any(|it| {
            own.name.as_ref() == Some(&it.name) && own.namespace.as_ref() == Some(&it.namespace)
        }) {
            continue;
        }
        // A schedule retries every minute, which must not rewrite all volumes each time.
        let is_known = |it: &Failure| {
            Failure {
                time: failure.time,
                ..it.clone()
            } == failure
        };
        let fail = |ledger: &mut Ledger| {
            ledger.failure = ledger
                .failure
                .take()
                .filter(is_known)
                .or(Some(failure.clone()))
        };
        volumes.update(volume, fail).await?;
    }
    Ok(())
}

/// Notes that `verify` could not open or verify the backup's file itself.
///
/// The error may be a wrong passphrase or a full disk, so the file counts as damaged only if it
/// differs from what was written.
pub async fn note_bad_file(layout: &Layout, shelf: &Shelf, name: &str) {
    // This machine need not have the cluster.
    let _ = record_bad_file(layout, shelf, name).await;
}

async fn record_bad_file(layout: &Layout, shelf: &Shelf, name: &str) -> Result<()> {
    let (volumes, destination) = (
        Volumes::list(layout, SHORT_TIMEOUT).await?,
        Destination::open(layout, shelf)?,
    );
    let is_named = |saved: &Saved| saved.file == name && saved.is_at(&destination.place.location);
    if !volumes
        .all
        .iter()
        .any(|volume| ledger_of(volume).saved.iter().any(is_named))
    {
        return Ok(());
    }
    let digest = match destination.size(name).await? {
        Some(size) => Some(destination.sha256(name, size).await?),
        None => None,
    };
    let finding = |saved: &Saved| {
        // Another server's directory of the same path may be another one. Only the names of
        // scheduled backups are unique.
        let is_own = saved.place.as_ref() == Some(&destination.place);
        let Some(digest) = &digest else {
            return is_own.then(|| Finding::Missing(format!("{name} is gone")));
        };
        let has_changed = saved
            .fingerprint
            .file_sha256
            .as_ref()
            .is_some_and(|written| written != digest);
        (has_changed && (is_own || saved.is_scheduled))
            .then(|| Finding::Damaged(format!("{name} has changed")))
    };
    let record = |ledger: &mut Ledger| {
        for saved in ledger.saved.iter_mut().filter(|saved| is_named(saved)) {
            let Some(finding) = finding(saved) else {
                continue;
            };
            finding.apply(saved);
            saved.seen = Some(Timestamp::now());
        }
    };
    for volume in &volumes.all {
        volumes.update(volume, record).await?;
    }
    Ok(())
}

/// Notes that all data of these copies has just been read, each with the damage that was found in
/// it.
pub async fn note_verified(
    layout: &Layout,
    shelf: &Shelf,
    name: &str,
    results: &[(&Record, Vec<String>)],
) {
    if results.is_empty() {
        return;
    }
    // This machine need not have the cluster.
    if let Ok(volumes) = Volumes::list(layout, SHORT_TIMEOUT).await {
        warn_if_unrecorded(record_verification(layout, &volumes, shelf, name, results).await);
    }
}

async fn record_verification(
    layout: &Layout,
    volumes: &Volumes,
    shelf: &Shelf,
    name: &str,
    results: &[(&Record, Vec<String>)],
) -> Result<()> {
    let destination = Destination::open(layout, shelf)?;
    let of_file = destination.fingerprint(name).await;
    for (record, damage) in results {
        let (Some(volume), Ok(copied)) = (volumes.find(&record.volume), &record.copied) else {
            continue;
        };
        let mut read = destination
            .describe((name, &of_file), &record.volume, &record.repository, copied)
            .await;
        if damage.is_empty() {
            read.read_back = read.seen;
        } else {
            // This fails if the destination does not respond, which is no damage.
            destination.look(&read).await?;
            read.damage = Some(shortened(&damage.join("; ")));
        }
        volumes
            .update(volume, |ledger| ledger.add_verification(read.clone()))
            .await?;
    }
    Ok(())
}
