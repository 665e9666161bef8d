//! Has scheduled backups taken when they are due, and reports how that goes.
//!
//! Every server runs this loop. The one that has taken the last backup goes first, and the others
//! step in if it does not.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use jiff::Timestamp;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_process::next_poll;
use keelson_terminal::Result;

use super::progress::{Outcome, Progress};
use super::{MAX_BACKUP_TIME, POLL, RESYNC, attempt};
use crate::report::{self, Report};
use crate::schedule::record::{self, View};
use crate::schedule::{Schedule, State};
use crate::servers;

/// How often the store is read while nothing changes on this server.
const READ_INTERVAL: Duration = Duration::from_secs(10);
const MAX_HEAD_START: Duration = Duration::from_secs(60);
/// A copy that stalls is ended much sooner, and one that is cut off here goes on in the next
/// backup.
const MAX_BACKUP_TIME_WITH_VOLUMES: Duration = Duration::from_secs(48 * 3600);

/// What this server has tried for one schedule.
#[derive(Default)]
struct Attempts {
    progress: Progress,
    /// The state at which the attempts began. Each backup and each request ends them.
    since: State,
    /// The schedule's server has left the cluster.
    is_orphaned: bool,
}

struct Running<'a> {
    schedule: String,
    started: Instant,
    work: BoxFuture<'a, Outcome>,
}

/// Never returns.
pub async fn keep(layout: &Layout, server: &str) {
    let (mut view, mut all) = (View::cached(layout), HashMap::<String, Attempts>::new());
    let (mut read, mut published, mut running) = (None::<(Instant, _)>, None, None::<Running<'_>>);
    loop {
        let stamp = files::stamp(&record::view_file(layout));
        if read
            .as_ref()
            .is_none_or(|(at, seen)| at.elapsed() >= READ_INTERVAL || *seen != stamp)
        {
            read = Some((Instant::now(), stamp));
            match refresh(layout, server, &mut all, &mut published).await {
                Ok(current) => view = current,
                Err(error) => tracing::debug!(%error, "the schedules of backups are not read"),
            }
        }
        for schedule in &view.record.schedules {
            let attempts = all.entry(schedule.name.clone()).or_default();
            let is_first = schedule.state.server == server
                || attempts.is_orphaned
                || schedule.state.store != view.store;
            if attempts.wants_one(schedule, view.store, is_first) && running.is_none() {
                let longest = if schedule.volumes.is_some() {
                    MAX_BACKUP_TIME_WITH_VOLUMES
                } else {
                    MAX_BACKUP_TIME
                };
                let work = attempt(layout, format!("--due={}", schedule.name), longest).boxed();
                running = Some(Running {
                    schedule: schedule.name.clone(),
                    started: Instant::now(),
                    work,
                });
            }
            let waiting_for = running
                .as_ref()
                .map_or(Duration::ZERO, |running| running.started.elapsed());
            let copying = if is_first {
                waiting_for.min(schedule.time_to_copy())
            } else {
                schedule.time_to_copy()
            };
            let problem = Instant::now()
                .checked_sub(copying)
                .and_then(|now| attempts.progress.problem(now));
            // The servers' texts may differ, so only one server replaces that of another.
            let may_write = schedule.state.problem.is_none() || schedule.state.server == server;
            if may_write && problem.is_some() && problem != schedule.state.problem {
                note_problem(layout, schedule, problem).await;
            }
        }
        let Some(Running {
            schedule,
            started,
            work,
        }) = &mut running
        else {
            next_poll(POLL).await;
            continue;
        };
        if let Ok(outcome) = tokio::time::timeout(POLL, work).await {
            if let Some((attempts, schedule)) =
                all.get_mut(schedule).zip(view.record.find(schedule))
            {
                // After a backup, the new state ends the attempts. Otherwise the process has left
                // the backup to somebody else. The backups of a restored cluster wait for the end
                // of the restore, and its problems are to show soon after.
                let is_just_restored =
                    schedule.state.store != view.store && schedule.state.waits_until.is_none();
                let pause = if is_just_restored {
                    POLL
                } else {
                    head_start(schedule).min(schedule.every.unsigned_abs())
                };
                let outcome = match outcome {
                    Outcome::Done => {
                        Outcome::Postponed("no server that has their location takes them", pause)
                    }
                    other => other,
                };
                attempts.progress.note(outcome, *started, Instant::now());
            }
            (running, read) = (None, None);
        }
    }
}

/// Returns for how long the other servers leave a backup to the schedule's server.
fn head_start(schedule: &Schedule) -> Duration {
    (schedule.grace() / 2).min(MAX_HEAD_START)
}

/// Returns the part of a state that a backup or a request changes.
fn milestone(state: &State) -> State {
    State {
        last_good: state.last_good,
        partial: state.partial.clone(),
        is_requested: state.is_requested,
        ..State::default()
    }
}

impl Attempts {
    fn wants_one(&mut self, schedule: &Schedule, store: u64, is_first: bool) -> bool {
        let (reached, now) = (milestone(&schedule.state), Instant::now());
        if self.since != reached {
            (self.progress, self.since) = (Progress::default(), reached);
        }
        if schedule
            .state
            .waits_until
            .is_some_and(|until| until > Timestamp::now())
        {
            self.progress.excuse(now);
        }
        let is_time = self
            .progress
            .wants_attempt(schedule.is_due(store) || self.is_orphaned, now);
        is_time && (is_first || self.progress.due_for(now) >= head_start(schedule))
    }
}

/// Reads the record, finds the schedules whose server has left, and brings the Leases up to date.
async fn refresh(
    layout: &Layout,
    server: &str,
    all: &mut HashMap<String, Attempts>,
    published: &mut Option<(Vec<(String, Report)>, Instant)>,
) -> Result<View> {
    let view = View::current(layout).await?;
    all.retain(|name, _| view.record.find(name).is_some());
    for schedule in &view.record.schedules {
        let is_orphaned = schedule.state.server != server
            && servers::has_left(layout, &schedule.state.server).await;
        all.entry(schedule.name.clone()).or_default().is_orphaned = is_orphaned;
    }
    let reports = report::of_schedules(&view.record.schedules);
    if published
        .as_ref()
        .is_none_or(|(last, at)| *last != reports || at.elapsed() > RESYNC)
    {
        match report::publish_scheduled(layout, &reports).await {
            Ok(()) => *published = Some((reports, Instant::now())),
            Err(error) => tracing::debug!(%error, "the state of the backups is not published yet"),
        }
    }
    Ok(view)
}

async fn note_problem(layout: &Layout, schedule: &Schedule, problem: Option<String>) {
    let note = |state: &mut State| {
        // Another server may have taken a backup meanwhile.
        if milestone(state) == milestone(&schedule.state) {
            state.problem.clone_from(&problem);
        }
    };
    if let Err(error) = record::update_state(layout, &schedule.name, note).await {
        tracing::debug!(%error, "the problem of the backups is not recorded yet");
    }
}
