//! Sets a schedule, changes it, or turns it off. A change keeps what it does not name.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_terminal::{Error, Result, output, say};

use super::{NONE, Options, next, show};
use crate::retention::Periods;
use crate::schedule::record::{self, Record, View};
use crate::schedule::writer::{self, Access};
use crate::schedule::{Lock, Schedule, State, run};
use crate::shelf::Shelf;
use crate::{passphrase, report, s3, volumes};

const DEFAULT_KEEP: u16 = 14;

/// Returns the schedule that a command on this server means: the one of its location, or else the
/// only one or this server's.
fn meant<'a>(
    schedules: &'a [Schedule],
    location: Option<&str>,
    server: &str,
) -> Result<Option<&'a Schedule>> {
    let mut candidates = Vec::from_iter(
        schedules
            .iter()
            .filter(|it| location.is_some_and(|own| it.shelf.is_at(own))),
    );
    if candidates.is_empty() {
        candidates.extend(schedules);
    }
    if candidates.len() > 1 {
        let has_own = candidates.iter().any(|schedule| schedule.name == server);
        candidates.retain(|schedule| {
            if has_own {
                schedule.name == server
            } else {
                schedule.state.server == server
            }
        });
    }
    match candidates[..] {
        [only] => Ok(Some(only)),
        _ if schedules.is_empty() => Ok(None),
        _ => Err(Error::new("the cluster has several schedules")
            .listing(
                schedules
                    .iter()
                    .map(|it| format!("{}: to {}, taken by {}", it.name, it.shelf, it.state.server))
                    .collect(),
            )
            .hint("name one with --schedule NAME")),
    }
}

/// Like [`meant`], unless `--schedule` names one.
fn chosen<'a>(record: &'a Record, options: &Options, server: &str) -> Result<Option<&'a Schedule>> {
    let Some(name) = &options.schedule else {
        return meant(&record.schedules, options.target.as_deref(), server);
    };
    let unknown =
        || Error::new(format!("the cluster has no schedule {name}")).hint("see `keelson backup`");
    record.find(name).ok_or_else(unknown).map(Some)
}

pub async fn turn_off(layout: &Layout, options: &Options) -> Result<()> {
    let (view, server) = (
        View::current(layout).await?,
        Cluster::demand(layout)?.node_names().remove(0),
    );
    let location = options.target.as_deref();
    if let Some(location) =
        location.filter(|it| !view.record.schedules.iter().any(|own| own.shelf.is_at(it)))
    {
        return Err(
            Error::new(format!("no backups are scheduled to {location}"))
                .hint("see `keelson backup`"),
        );
    }
    match chosen(&view.record, options, &server)? {
        Some(schedule) => {
            drop(record::update(layout, |record| record.set(&schedule.name, None)).await?)
        }
        None => files::remove(&layout.backup_schedule())?,
    }
    finish(layout).await
}

pub async fn set(layout: &Layout, options: &Options) -> Result<()> {
    let (view, server) = (
        View::current(layout).await?,
        Cluster::demand(layout)?.node_names().remove(0),
    );
    let earlier = chosen(&view.record, options, &server)?;
    // The terminal is asked before the lock is taken, so that nobody's backups wait for a person.
    let mut schedule = changed(layout, earlier, options, &server)?;
    let lock = Lock::acquire(layout).await?;
    let view = View::current(layout).await?;
    let earlier = view.record.find(&schedule.name);
    let store = |schedule: Option<Schedule>, name: String| {
        record::update(layout, move |record| record.set(&name, schedule.clone()))
    };

    if let Some(earlier) =
        earlier.filter(|earlier| earlier.shelf.to_string() == schedule.shelf.to_string())
    {
        schedule.state = earlier.state.clone();
        let (access, is_named) = (
            writer::access(layout, &schedule, &view).await?,
            options.target.is_some(),
        );
        match access {
            Access::Rival(time) if !is_named => return Err(writer::has_rival(&schedule, time)),
            Access::Elsewhere if !next::is_directory_lost(layout, &schedule, &view).await => {
                store(Some(schedule.clone()), schedule.name.clone()).await?;
                drop(lock);
                next::request(layout, &schedule)
                    .await
                    .inspect_err(|_| output::warn("The schedule is changed."))?;
                return finish(layout).await;
            }
            Access::Elsewhere if !is_named => return Err(writer::directory_is_lost(&schedule)),
            _ => {}
        }
    }

    // The schedule is stored first, so that its first backup has it. It stays only if that backup
    // is stored.
    let saved = lock.during(async {
        if schedule.state.store != view.store {
            writer::mark(layout, &schedule, view.store).await?;
        }
        run::adopt(&mut schedule, &server, view.store);
        store(Some(schedule.clone()), schedule.name.clone()).await?;
        let saved = run::run(layout, &schedule, &view).await;
        if saved.is_err() {
            store(earlier.cloned(), schedule.name.clone()).await?;
        }
        saved
    });
    let saved = saved.await?;
    if let Some(earlier) =
        earlier.filter(|earlier| earlier.shelf.to_string() != schedule.shelf.to_string())
    {
        output::warn(format_args!(
            "No more backups go to {}. Those that are there stay.",
            earlier.shelf
        ));
    }
    let complete = saved
        .contents
        .require_complete(&schedule.shelf.location(&saved.name));
    complete.inspect_err(|_| output::warn("The schedule is set all the same."))?;
    finish(layout).await
}

/// Publishes the schedules without waiting for a supervisor, and shows them.
async fn finish(layout: &Layout) -> Result<()> {
    let view = View::current(layout).await?;
    // The supervisors do it too.
    let _ = report::publish_scheduled(layout, &report::of_schedules(&view.record.schedules)).await;
    show::schedules(layout, &view).await.map(drop)
}

/// Returns the schedule that the flags make of the earlier one, with a state in which no backup has
/// been taken.
fn changed(
    layout: &Layout,
    earlier: Option<&Schedule>,
    options: &Options,
    server: &str,
) -> Result<Schedule> {
    let location = options
        .target
        .clone()
        .or_else(|| earlier.map(|earlier| earlier.shelf.to_string()));
    let (location, every) = location
        .zip(options.every.or(earlier.map(|it| it.every)))
        .ok_or_else(|| Error::new(NONE))?;
    let shelf = Shelf::new(
        &location,
        &options.access.s3,
        earlier.map(|earlier| &earlier.shelf),
    )?;
    if matches!(&shelf, Shelf::S3(bucket) if bucket.has_temporary_keys()) {
        say!(
            "Warning: backups fail when the session token expires. Use --s3-credentials-file, and renew it there."
        );
    }
    let mut schedule = match earlier {
        Some(earlier) => Schedule {
            shelf,
            every,
            is_locked: false,
            state: State::default(),
            ..earlier.clone()
        },
        None => Schedule {
            name: server.to_owned(),
            secret: volumes::server_secret(layout)?,
            shelf,
            every,
            keep: DEFAULT_KEEP,
            periods: Periods::DEFAULT,
            passphrase: None,
            passphrase_file: None,
            is_unencrypted: false,
            volumes: Some(options.volume_settings(None)),
            is_without_volumes: false,
            mount_point: None,
            is_locked: false,
            state: State::default(),
        },
    };
    schedule.keep = options.keep.unwrap_or(schedule.keep);
    schedule.periods = Periods {
        days: options.keep_daily.unwrap_or(schedule.periods.days),
        weeks: options.keep_weekly.unwrap_or(schedule.periods.weeks),
        months: options.keep_monthly.unwrap_or(schedule.periods.months),
    };
    if options.no_volumes {
        (schedule.volumes, schedule.is_without_volumes) = (None, true);
    } else if options.volumes || schedule.volumes.is_some() {
        (schedule.volumes, schedule.is_without_volumes) =
            (Some(options.volume_settings(schedule.volumes)), false);
    }
    if options.unencrypted {
        (
            schedule.passphrase,
            schedule.passphrase_file,
            schedule.is_unencrypted,
        ) = (None, None, true);
    } else if let Some(file) = options.passphrase_file() {
        (schedule.passphrase, schedule.passphrase_file) =
            (Some(passphrase::read(&file)?), s3::lasting(&file));
        schedule.is_unencrypted = false;
    } else if earlier.is_none_or(|earlier| earlier.is_locked && earlier.passphrase.is_some()) {
        schedule.passphrase = Some(passphrase::ask_for_new()?);
    }
    if earlier.is_some_and(|earlier| {
        !earlier.is_locked
            && earlier.passphrase.is_some()
            && earlier.passphrase != schedule.passphrase
    }) {
        output::warn("The passphrase changes. Keep the earlier one for the backups that exist.");
    }
    Ok(schedule)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_command_means_the_schedule_of_its_location_or_of_its_server() {
        let schedules = [("a", "/same"), ("b", "/same"), ("c", "/other")].map(|(name, directory)| {
            let state = json!({"server": name});
            let settings =
                json!({"name": name, "shelf": {"directory": directory}, "every": "1h", "keep": 1, "state": state});
            serde_json::from_value::<Schedule>(settings).unwrap()
        });
        let name = |schedules, location, server| {
            meant(schedules, location, server)
                .ok()
                .flatten()
                .map(|it| it.name.as_str())
        };
        assert_eq!(name(&schedules, Some("/same/"), "b"), Some("b"));
        assert_eq!(name(&schedules, Some("/other"), "a"), Some("c"));
        assert_eq!(name(&schedules, Some("/new"), "a"), Some("a"));
        assert_eq!(name(&schedules[..1], Some("/new"), "d"), Some("a"));
        assert!(
            meant(&schedules, None, "d").is_err() && meant(&schedules, Some("/same"), "c").is_err()
        );
    }
}
