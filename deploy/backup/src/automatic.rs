//! The supervisor's part: has local and scheduled backups taken when they are due, and reports how that goes.
//!
//! A process of its own does the work, which may wait long for a disk. Delays are measured by the monotonic clock, so a clock that
//! jumps raises no alarm.

use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use keelson_cli::{Error, Result, in_time};
use keelson_process::{Backoff, next_poll};
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::{files, keys};

use super::present::Present;
use super::report::{self, Kind, Report};
use super::schedule::{self, Partial, Schedule};
use super::{local, workspace};

const POLL: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));
const MAX_BACKUP_TIME: Duration = Duration::from_secs(2 * 3600);
/// A copy that stalls is ended much sooner, and one that is cut off here goes on in the next backup.
const MAX_BACKUP_TIME_WITH_VOLUMES: Duration = Duration::from_secs(48 * 3600);
pub const OVERDUE: Duration = Duration::from_secs(15 * 60);
/// After this long, a Lease that somebody has deleted is put back.
const RESYNC: Duration = Duration::from_secs(600);
/// A single failure may be a change of the store's leader.
const FAILURES_SHOWN: u32 = 2;
/// In each interval of local backups, the store is checked for changes so many times.
const CHECKS: u32 = 4;
const MAX_ERROR_CHARS: usize = 1000;

enum Outcome {
    Done,
    /// For a reason that `keelson status` shows by itself. It is a problem of the backups only when they are overdue.
    Postponed(&'static str),
    Failed(String),
}

/// Never returns.
pub fn keep(layout: &Layout) -> BoxFuture<'_, ()> {
    Box::pin(keep_all(layout))
}

async fn keep_all(layout: &Layout) {
    let cluster = loop {
        tokio::time::sleep(POLL / 4).await;
        if let Ok(cluster) = Cluster::demand(layout) {
            break cluster;
        }
    };
    if !cluster.is_server() {
        return std::future::pending().await;
    }
    workspace::sweep(layout);
    let node = &cluster.node_names()[0];
    tokio::join!(keep_kind(layout, node, Kind::Local), keep_kind(layout, node, Kind::Scheduled));
}

async fn keep_kind(layout: &Layout, node: &str, kind: Kind) {
    let (mut progress, mut running) = (Progress::default(), None::<(Instant, BoxFuture<'_, Outcome>)>);
    let (mut seen, mut report, mut every) = (Vec::new(), None, Duration::ZERO);
    let (mut saved, mut published) = (None, None::<(Option<Report>, Instant)>);
    let (mut partial, mut time_to_copy) = (None::<Partial>, Duration::ZERO);
    loop {
        let current = stamps(layout, kind);
        if current != seen {
            let (now, before) = (observe(layout, kind), report.take());
            let last_good = |report: &Option<Report>| report.as_ref().map(|report| report.last_good);
            if last_good(&now) != last_good(&before) {
                progress = Progress::default();
            }
            (seen, report, every, progress.checked) = (current, now, interval(layout, kind), None);
            if kind == Kind::Scheduled {
                partial = files::json(&Partial::file(layout));
                time_to_copy = Schedule::load(layout).ok().flatten().map_or(Duration::ZERO, |it| it.time_to_copy());
            }
        }
        if let Some(report) = &mut report {
            let is_due = match kind {
                Kind::Local => progress.checked.is_none_or(|at| at.elapsed() >= every / CHECKS),
                Kind::Scheduled => match &partial {
                    Some(partial) => partial.is_next_due(every),
                    None => schedule::time_since(report.last_good) >= every,
                },
            };
            if progress.wants_attempt(is_due, Instant::now()) && running.is_none() {
                let longest = if time_to_copy.is_zero() { MAX_BACKUP_TIME } else { MAX_BACKUP_TIME_WITH_VOLUMES };
                running = Some((Instant::now(), attempt(layout, kind, longest).boxed()));
            }
            let copying = running.as_ref().map_or(Duration::ZERO, |(started, _)| started.elapsed().min(time_to_copy));
            let is_partial = || Some(format!("are partial: {:.MAX_ERROR_CHARS$}", partial.as_ref()?.flaw));
            report.problem = progress.problem(Instant::now() - copying).or_else(is_partial);
        }
        if saved.as_ref() != Some(&report) && report::save(layout, kind, report.as_ref()).is_ok() {
            saved = Some(report.clone());
        }
        if published.as_ref().is_none_or(|(last, at)| *last != report || at.elapsed() > RESYNC) {
            match report::publish(layout, node, kind, report.as_ref()).await {
                Ok(()) => published = Some((report.clone(), Instant::now())),
                Err(error) => tracing::debug!(%error, "the state of the backups is not published yet"),
            }
        }
        let Some((started, work)) = &mut running else {
            next_poll(POLL).await;
            continue;
        };
        if let Ok(outcome) = tokio::time::timeout(POLL, work).await {
            if let Outcome::Failed(error) = &outcome {
                tracing::error!(kind = kind.name(), error, "an automatic backup failed");
            }
            // A change since it began has not been seen by it.
            let is_current = stamps(layout, kind) == seen;
            progress.note(outcome, *started, Instant::now());
            progress.checked = progress.checked.filter(|_| is_current);
            running = None;
        }
    }
}

/// Of the files whose change calls for a check.
fn stamps(layout: &Layout, kind: Kind) -> Vec<Option<String>> {
    let paths = match kind {
        Kind::Local => {
            let credentials = [layout.pki().join(keys::KEYRING), layout.pki_file("ca", "crt")];
            [[local::Settings::file(layout), local::directory(layout)], credentials].concat()
        }
        Kind::Scheduled => vec![layout.backup_schedule(), schedule::last_file(layout), Partial::file(layout)],
    };
    paths.iter().map(|path| files::stamp(path)).collect()
}

/// None: they are off.
fn observe(layout: &Layout, kind: Kind) -> Option<Report> {
    let own = if kind == Kind::Local { local::current(layout) } else { Vec::new() };
    let encryption_keys = own.iter().flat_map(local::Local::encryption_keys).collect();
    kind.is_on(layout).then(|| Report { last_good: kind.last_good(layout), problem: None, encryption_keys })
}

/// Zero if the settings cannot be read: the attempt then says why.
fn interval(layout: &Layout, kind: Kind) -> Duration {
    let every = match kind {
        Kind::Local => local::Settings::load(layout).ok().map(|settings| settings.every),
        Kind::Scheduled => Schedule::load(layout).ok().flatten().map(|schedule| schedule.every),
    };
    every.unwrap_or_default().unsigned_abs()
}

async fn attempt(layout: &Layout, kind: Kind, longest: Duration) -> Outcome {
    const NO_QUORUM: &str = "the store has no quorum";
    // The first one is to have the cluster as `up` leaves it.
    if kind == Kind::Local && workspace::try_lock(&layout.configuration()).is_none() {
        return Outcome::Postponed("another keelson command is still running");
    }
    if Present::confirmed(layout).await.is_err() {
        return Outcome::Postponed(NO_QUORUM);
    }
    match run(layout, kind, longest).await {
        Ok(()) => Outcome::Done,
        Err(_) if Present::confirmed(layout).await.is_err() => Outcome::Postponed(NO_QUORUM),
        Err(error) => Outcome::Failed(error.to_string().chars().take(MAX_ERROR_CHARS).collect()),
    }
}

async fn run(layout: &Layout, kind: Kind, longest: Duration) -> Result<()> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.args(["backup", if kind == Kind::Local { "--local=due" } else { "--now" }]);
    command.arg(format!("--supervisor={}", std::process::id())).arg("--root").arg(layout.root()).kill_on_drop(true);
    let output = in_time("take a backup", longest, command.output()).await?;
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    if output.status.success() {
        said.lines().chain(errors.lines()).for_each(|line| tracing::info!(kind = kind.name(), "{line}"));
        return Ok(());
    }
    let lines = errors.lines().map(|line| line.trim_start_matches("keelson: ").trim_start_matches([' ', '|']));
    let lines = lines.collect::<Vec<_>>().join("; ");
    Err(Error::new(if lines.is_empty() { format!("its process ended with {}", output.status) } else { lines }))
}

/// What has become of the attempts since the last success.
#[derive(Default)]
struct Progress {
    /// When the last one succeeded.
    checked: Option<Instant>,
    due_since: Option<Instant>,
    retry_at: Option<Instant>,
    failures: u32,
    error: String,
    postponed: Option<&'static str>,
}

impl Progress {
    fn wants_attempt(&mut self, is_due: bool, now: Instant) -> bool {
        if !is_due {
            *self = Progress { checked: self.checked, ..Progress::default() };
            return false;
        }
        self.due_since.get_or_insert(now);
        self.retry_at.is_none_or(|at| now >= at)
    }

    fn note(&mut self, outcome: Outcome, started: Instant, now: Instant) {
        let pause = match outcome {
            Outcome::Done => {
                *self = Progress { checked: Some(now), ..Progress::default() };
                POLL / 2
            }
            Outcome::Postponed(reason) => {
                self.postponed = Some(reason);
                POLL / 2
            }
            Outcome::Failed(error) => {
                (self.failures, self.error, self.postponed) = (self.failures.saturating_add(1), error, None);
                // One that fails at its very end must not keep the machine busy.
                let rest =
                    if self.failures < FAILURES_SHOWN { Duration::ZERO } else { ((now - started) * 9).min(OVERDUE) };
                BACKOFF.after(self.failures).max(rest)
            }
        };
        self.retry_at = Some(now + pause);
    }

    fn problem(&self, now: Instant) -> Option<String> {
        let is_overdue = self.due_since.is_some_and(|since| now - since > OVERDUE);
        match self.failures {
            FAILURES_SHOWN.. => Some(format!("are failing: {}", self.error)),
            1.. if is_overdue => Some(format!("are failing: {}", self.error)),
            _ if is_overdue => Some(format!("are overdue: {}", self.postponed.unwrap_or("one has not finished yet"))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_a_second_failure_or_a_long_wait_and_ends_with_a_success() {
        let (mut progress, start) = (Progress::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(progress.wants_attempt(true, at(0)));
        assert_eq!(progress.problem(at(901)).as_deref(), Some("are overdue: one has not finished yet"));
        progress.note(Outcome::Postponed("no quorum"), at(0), at(1));
        assert_eq!([900, 901].map(|now| progress.problem(at(now))), [None, Some("are overdue: no quorum".into())]);

        progress.note(Outcome::Failed("full".into()), at(1), at(2));
        assert!(progress.problem(at(2)).is_none() && !progress.wants_attempt(true, at(3)));
        progress.note(Outcome::Failed("full".into()), at(10), at(30));
        assert_eq!(progress.problem(at(30)).as_deref(), Some("are failing: full"));
        assert_eq!([209, 210].map(|now| progress.wants_attempt(true, at(now))), [false, true]);

        progress.note(Outcome::Done, at(210), at(211));
        assert!(progress.problem(at(9999)).is_none());
    }
}
