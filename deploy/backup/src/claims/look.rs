//! Checks that the backups which the ledgers name are still at their destinations.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use keelson_machine::cluster::Layout;
use keelson_terminal::{Result, in_time, output};
use keelson_volumes::backups::{ClaimReport, Ledger, Saved};

use super::cluster::{API_TIMEOUT, Volumes, ledger_of};
use super::destination::{Destination, own_name};
use super::states::states;
use crate::Shelf;

/// A look that finds nothing new is recorded only after this time, because monitoring may look
/// every minute.
const REFRESH_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// Checks that the backups which claims have on this shelf, or in other directories of this server,
/// are still there. Returns a line for each claim whose backup on this shelf is not good.
pub async fn look_again(layout: &Layout, shelf: &Shelf) -> Result<Vec<String>> {
    let (volumes, destination) = (
        Volumes::list(layout, API_TIMEOUT).await?,
        Destination::open(layout, shelf)?,
    );
    let place = &destination.place;
    // A backup that another server has taken is in this directory, unless this server has a
    // schedule of its own at the same path.
    let is_here = |ledger: &Ledger, saved: &Saved| {
        let has_own = ledger
            .saved
            .iter()
            .any(|it| it.is_scheduled && it.is_sound() && it.place.as_ref() == Some(place));
        saved.place.as_ref() == Some(place)
            || (saved.is_scheduled && saved.is_at(&place.location) && !has_own)
    };
    look_at(&volumes, &destination, is_here).await?;
    look_at_own_directories(layout, &volumes, Some(&place.location)).await?;

    let is_bad = |claim: &&ClaimReport| {
        claim.report.needs_repair()
            && claim
                .report
                .place
                .as_ref()
                .is_some_and(|it| it.location == place.location)
    };
    let line = |claim: &ClaimReport| format!("{}/{} {}", claim.namespace, claim.name, claim.report);
    Ok(states(layout, API_TIMEOUT)
        .await?
        .iter()
        .filter(is_bad)
        .map(line)
        .collect())
}

/// Checks the backups that this server has written to directories. Those in a bucket need its keys,
/// which only a schedule keeps.
pub async fn look_at_own_directories(
    layout: &Layout,
    volumes: &Volumes,
    except: Option<&str>,
) -> Result<()> {
    let server = Some(own_name(layout)?);
    let places = volumes
        .all
        .iter()
        .flat_map(|volume| ledger_of(volume).saved)
        .filter_map(|saved| saved.place);
    let directories = BTreeSet::from_iter(
        places
            .filter(|place| place.server == server)
            .map(|place| place.location),
    );
    for directory in directories
        .iter()
        .filter(|directory| Some(directory.as_str()) != except)
    {
        let shelf = Shelf::Directory(directory.into());
        let is_here = |_: &Ledger, saved: &Saved| {
            saved
                .place
                .as_ref()
                .is_some_and(|place| place.server == server && place.location == *directory)
        };
        let looked = async { look_at(volumes, &Destination::open(layout, &shelf)?, is_here).await };
        if let Err(error) = in_time(
            &format!("check the backups in {directory}"),
            API_TIMEOUT,
            looked,
        )
        .await
        {
            output::warn(format_args!("Warning: {error}"));
        }
    }
    Ok(())
}

async fn look_at(
    volumes: &Volumes,
    destination: &Destination<'_>,
    is_here: impl Fn(&Ledger, &Saved) -> bool,
) -> Result<()> {
    for volume in &volumes.all {
        let ledger = ledger_of(volume);
        for saved in ledger.saved.iter().filter(|saved| is_here(&ledger, saved)) {
            let (finding, now) = (destination.look(saved).await?, Timestamp::now());
            let record = |present: &mut Ledger| {
                // A backup or a verification that has ended meanwhile knows better.
                let Some(entry) = present.saved.iter_mut().find(|entry| *entry == saved) else {
                    return;
                };
                finding.apply(entry);
                if entry != saved
                    || saved
                        .seen
                        .is_none_or(|seen| now.duration_since(seen).abs() > REFRESH_AFTER)
                {
                    entry.seen = Some(now);
                }
            };
            volumes.update(volume, record).await?;
        }
    }
    Ok(())
}
