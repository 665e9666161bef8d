//! Decides whether this server may write a schedule's backups.
//!
//! A path may name another disk on each server, and a restored cluster has the schedule of an
//! original that may still run. So the location has a marker that says which store has last written
//! there, and when.

use jiff::Timestamp;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_membership::incarnation;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use super::Schedule;
use super::record::{self, View};
use crate::objects::Objects;
use crate::shelf::Shelf;

#[derive(Serialize, Deserialize)]
struct Marker {
    store: u64,
    time: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Access {
    Granted,
    /// This server does not have the schedule's directory, or not its secrets.
    Elsewhere,
    /// The cluster was restored, and its original would have written again by this time.
    Wait(Timestamp),
    /// Another cluster with the same schedule has written at this time, and still runs.
    Rival(Timestamp),
}

fn path(layout: &Layout, schedule: &Schedule) -> Result<String> {
    Ok(format!(
        "keelson-volumes/writer-{:.8}-{}.json",
        incarnation::cluster_id(layout)?,
        schedule.name
    ))
}

/// Notes at the location that this store writes there.
pub async fn mark(layout: &Layout, schedule: &Schedule, store: u64) -> Result<()> {
    let marker = serde_json::json!(Marker {
        store,
        time: Timestamp::now()
    });
    Objects::open(&schedule.shelf)?
        .write(&path(layout, schedule)?, marker.to_string().into())
        .await
}

pub async fn access(layout: &Layout, schedule: &Schedule, view: &View) -> Result<Access> {
    if schedule.is_locked {
        return Ok(Access::Elsewhere);
    }
    let is_own_server = schedule.state.server == Cluster::demand(layout)?.node_names()[0];
    // A machine that has replaced the server has its name, and not its disks.
    let has_written = is_own_server && record::last_file(layout).exists();
    if has_written {
        refuse_unmounted(schedule)?;
    }
    let (objects, path) = (Objects::open(&schedule.shelf)?, path(layout, schedule)?);
    if objects.list(&path).await?.is_empty() {
        let is_here = has_written
            || matches!(schedule.shelf, Shelf::S3(_))
            || !schedule.taken().await?.is_empty();
        return Ok(if is_here {
            Access::Granted
        } else {
            Access::Elsewhere
        });
    }
    let marker = match objects.read(&path, None).await {
        // The keys of a bucket may allow to write and not to read.
        Err(_) if schedule.state.store == view.store => None,
        content => serde_json::from_slice(&content?).ok(),
    };
    Ok(marker.map_or(Access::Granted, |marker| {
        decide(&marker, schedule, view, Timestamp::now())
    }))
}

fn decide(marker: &Marker, schedule: &Schedule, view: &View, now: Timestamp) -> Access {
    let silence = schedule
        .every
        .unsigned_abs()
        .saturating_add(schedule.grace());
    let until = marker.time.checked_add(silence).unwrap_or(Timestamp::MAX);
    if marker.store == view.store || view.served.contains(&marker.store) || until <= now {
        return Access::Granted;
    }
    let has_written_again = schedule
        .state
        .waits_until
        .is_some_and(|first| first != until);
    if has_written_again || schedule.state.store == view.store {
        Access::Rival(marker.time)
    } else {
        Access::Wait(until)
    }
}

/// Backups in the empty mount point would die with this machine.
fn refuse_unmounted(schedule: &Schedule) -> Result<()> {
    match schedule
        .mount_point
        .as_ref()
        .zip(schedule.shelf.mount_point())
    {
        Some((then, now)) if *then != now && !now.starts_with(then) => Err(Error::new(format!(
            "{} is not mounted, and {} was on it",
            then.display(),
            schedule.shelf
        ))
        .hint("mount it; if the backups have moved, turn them off and schedule them again")),
        _ => Ok(()),
    }
}

pub fn directory_is_lost(schedule: &Schedule) -> Error {
    if schedule.is_locked {
        return Error::new(
            "this server lacks the schedule's passphrase or S3 keys, which an unencrypted backup does not hold",
        )
        .hint(format!("give them again: {}", schedule.command()));
    }
    Error::new(format!(
        "this server lacks the directory {} in which {} had them",
        schedule.shelf, schedule.state.server
    ))
    .hint(format!(
        "mount it here; or to begin anew, in this or another location: {}",
        schedule.command()
    ))
}

pub fn has_rival(schedule: &Schedule, time: Timestamp) -> Error {
    Error::new(format!(
        "another cluster with the same schedule writes to {}, last at {time:.0}",
        schedule.shelf
    ))
    .hint(format!(
        "on the cluster that is only a copy: keelson backup --off; to take the location over: {}",
        schedule.command()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_restored_cluster_writes_only_when_its_original_is_silent() {
        let at = |minutes: i64| Timestamp::from_second(60 * minutes).unwrap();
        let settings =
            json!({"shelf": {"directory": "/b"}, "every": "1h", "keep": 1, "state": {"store": 1}});
        let (mut schedule, mut view): (Schedule, _) =
            (serde_json::from_value(settings).unwrap(), View::default());
        view.store = 2;
        let original = |minutes| Marker {
            store: 1,
            time: at(minutes),
        };
        assert_eq!(
            decide(&original(0), &schedule, &view, at(10)),
            Access::Wait(at(75))
        );

        schedule.state.waits_until = Some(at(75));
        assert_eq!(
            decide(&original(0), &schedule, &view, at(74)),
            Access::Wait(at(75))
        );
        assert_eq!(
            decide(&original(0), &schedule, &view, at(75)),
            Access::Granted
        );
        assert_eq!(
            decide(&original(60), &schedule, &view, at(75)),
            Access::Rival(at(60))
        );

        view.served.insert(1);
        assert_eq!(
            decide(&original(60), &schedule, &view, at(61)),
            Access::Granted
        );

        (view.store, schedule.state.waits_until) = (1, None);
        assert_eq!(
            decide(
                &Marker {
                    store: 3,
                    time: at(0)
                },
                &schedule,
                &view,
                at(1)
            ),
            Access::Rival(at(0))
        );
    }
}
