//! Takes a schedule's next backup: for `--now`, and for the supervisor when it is due.

use std::time::{Duration, Instant};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Error, Result, output, say};

use super::NONE;
use crate::schedule::record::{self, View};
use crate::schedule::run::{self, Saved};
use crate::schedule::writer::{self, Access};
use crate::schedule::{Lock, Schedule, State};
use crate::{claims, servers, workspace};

const POLL: Duration = Duration::from_millis(500);
/// A server that works on no backup for this long after a request is taken to be down.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Takes the next backup of each schedule. One that fails does not keep the others from theirs.
pub async fn now(layout: &Layout) -> Result<()> {
    let schedules = View::current(layout).await?.record.schedules;
    let mut outcome = if schedules.is_empty() {
        Err(Error::new(NONE))
    } else {
        Ok(())
    };
    for Schedule { name, .. } in &schedules {
        if let Err(error) = of_schedule(layout, name).await
            && let Err(earlier) = std::mem::replace(&mut outcome, Err(error))
        {
            earlier.lines().iter().for_each(output::warn);
        }
    }
    outcome
}

async fn of_schedule(layout: &Layout, name: &str) -> Result<()> {
    let lock = Lock::acquire(layout).await?;
    let view = View::current(layout).await?;
    let schedule = view.record.find(name).ok_or_else(|| Error::new(NONE))?;
    match writer::access(layout, schedule, &view).await? {
        Access::Rival(time) => Err(writer::has_rival(schedule, time)),
        Access::Elsewhere if is_directory_lost(layout, schedule, &view).await => {
            Err(writer::directory_is_lost(schedule))
        }
        Access::Elsewhere => {
            drop(lock);
            request(layout, schedule).await
        }
        // Whoever asks a restored cluster for a backup means to go on with that cluster.
        Access::Granted | Access::Wait(_) => announce(
            schedule,
            &lock.during(run::run(layout, schedule, &view)).await?,
        ),
    }
}

pub fn announce(schedule: &Schedule, Saved { name, contents }: &Saved) -> Result<()> {
    contents.require_complete(&schedule.shelf.location(name))?;
    output::show(&format!("Saved {name} in {}.\n", schedule.shelf))
}

/// Returns true if no other server can be expected to have the directory that this one lacks.
pub async fn is_directory_lost(layout: &Layout, schedule: &Schedule, view: &View) -> bool {
    let is_own_name = Cluster::demand(layout)
        .is_ok_and(|cluster| cluster.node_names().contains(&schedule.state.server));
    is_own_name
        || schedule.state.store != view.store
        || servers::has_left(layout, &schedule.state.server).await
}

/// Has the server with the schedule's directory take a backup, and waits for it.
pub async fn request(layout: &Layout, schedule: &Schedule) -> Result<()> {
    let Schedule {
        name,
        shelf,
        state: State { server, .. },
        ..
    } = schedule;
    say!("Waiting for {server}, which has {shelf}, to take a backup ...");
    record::update_state(layout, name, |state| {
        (state.is_requested, state.problem) = (true, None)
    })
    .await?;
    let (mut heartbeat, mut since) = (0, Instant::now());
    while since.elapsed() < REQUEST_TIMEOUT {
        tokio::time::sleep(POLL).await;
        let view = View::current(layout).await?;
        match &view
            .record
            .find(name)
            .ok_or_else(|| Error::new(NONE))?
            .state
        {
            State {
                problem: Some(problem),
                ..
            } => return Err(Error::new(format!("the backups {problem}"))),
            State {
                is_requested: true, ..
            } => {}
            State {
                partial: Some(partial),
                ..
            } => {
                return Err(Error::new(format!(
                    "the backup is saved, but it is partial: {}",
                    partial.flaw
                )));
            }
            State { server, .. } => {
                return output::show(&format!("Saved a backup in {shelf} on {server}.\n"));
            }
        }
        let latest = Lock::heartbeat(layout).await?;
        if std::mem::replace(&mut heartbeat, latest) != latest {
            since = Instant::now();
        }
    }
    Err(Error::new(format!(
        "{server} has not begun the backup, and takes it when it is back"
    ))
    .hint("see `keelson status`; if that server is lost, remove it or name another location"))
}

/// Takes the backup that the supervisor finds due. It succeeds without one where that is left to
/// another server or to a later time.
pub async fn when_due(layout: &Layout, name: &str) -> Result<()> {
    if workspace::is_restoring(layout) {
        return Ok(());
    }
    let decide = async || {
        let view = View::current(layout).await?;
        let Some(schedule) = view.record.find(name).cloned() else {
            return Ok(None);
        };
        if !schedule.is_due(view.store) && !servers::has_left(layout, &schedule.state.server).await
        {
            return Ok(None);
        }
        let error = match writer::access(layout, &schedule, &view).await {
            Ok(Access::Granted) => return Ok(Some((schedule, view))),
            Ok(Access::Wait(until)) => {
                let wait =
                    |state: &mut State| (state.waits_until, state.problem) = (Some(until), None);
                return record::update_state(layout, name, wait).await.map(|_| None);
            }
            Ok(Access::Elsewhere) if !is_directory_lost(layout, &schedule, &view).await => {
                return Ok(None);
            }
            Ok(Access::Elsewhere) => writer::directory_is_lost(&schedule),
            Ok(Access::Rival(time)) => writer::has_rival(&schedule, time),
            Err(error) => error,
        };
        if schedule.volumes.is_some() {
            claims::note_failed_run(layout, &schedule.shelf, &error).await;
        }
        Err(error)
    };
    // Only a server that can take the backup asks for the lock. Another may take it meanwhile, so
    // the decision is made again.
    if decide().await?.is_none() {
        return Ok(());
    }
    let Ok(lock) = Lock::unless_held(layout).await? else {
        return Ok(());
    };
    let Some((schedule, view)) = decide().await? else {
        return Ok(());
    };
    announce(
        &schedule,
        &lock.during(run::run(layout, &schedule, &view)).await?,
    )
}
