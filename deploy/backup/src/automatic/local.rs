//! Has this server's local backups taken when something has changed, and reports how that goes.

use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_membership::keys;
use keelson_process::next_poll;

use super::progress::{Outcome, Progress};
use super::{MAX_BACKUP_TIME, POLL, RESYNC, attempt};
use crate::report::{self, Report};
use crate::{local, workspace};

/// How many times per backup interval the store is checked for changes.
const CHECKS: u32 = 4;

/// Never returns.
pub async fn keep(layout: &Layout, server: &str) {
    let (mut progress, mut running) = (
        Progress::default(),
        None::<(Instant, BoxFuture<'_, Outcome>)>,
    );
    let (mut seen, mut report, mut every) = (Vec::new(), None, Duration::ZERO);
    let (mut saved, mut published) = (None, None::<(Option<Report>, Instant)>);
    loop {
        let current = stamps(layout);
        if current != seen {
            let (now, before) = (Report::of_local(layout, server), report.take());
            let last_good =
                |report: &Option<Report>| report.as_ref().map(|report| report.last_good);
            if last_good(&now) != last_good(&before) {
                progress = Progress::default();
            }
            // If the settings cannot be read, the attempt says why.
            every = local::Settings::load(layout)
                .map_or(Duration::ZERO, |settings| settings.every.unsigned_abs());
            (seen, report, progress.checked) = (current, now, None);
        }
        if let Some(report) = &mut report {
            let is_due = progress
                .checked
                .is_none_or(|at| at.elapsed() >= every / CHECKS);
            if progress.wants_attempt(is_due, Instant::now()) && running.is_none() {
                running = Some((Instant::now(), check(layout).boxed()));
            }
            report.problem = progress.problem(Instant::now());
        }
        if saved.as_ref() != Some(&report) && report::save_local(layout, report.as_ref()).is_ok() {
            saved = Some(report.clone());
        }
        if published
            .as_ref()
            .is_none_or(|(last, at)| *last != report || at.elapsed() > RESYNC)
        {
            match report::publish_local(layout, server, report.as_ref()).await {
                Ok(()) => published = Some((report.clone(), Instant::now())),
                Err(error) => {
                    tracing::debug!(%error, "the state of the backups is not published yet")
                }
            }
        }
        let Some((started, work)) = &mut running else {
            next_poll(POLL).await;
            continue;
        };
        if let Ok(outcome) = tokio::time::timeout(POLL, work).await {
            // A change since it began has not been seen by it.
            let is_current = stamps(layout) == seen;
            progress.note(outcome, *started, Instant::now());
            progress.checked = progress.checked.filter(|_| is_current);
            running = None;
        }
    }
}

/// Returns the stamps of the files whose change calls for a check.
fn stamps(layout: &Layout) -> Vec<Option<String>> {
    let credentials = [
        layout.pki().join(keys::KEYRING),
        layout.pki_file("ca", "crt"),
    ];
    let own = [local::Settings::file(layout), local::directory(layout)];
    own.iter()
        .chain(&credentials)
        .map(|path| files::stamp(path))
        .collect()
}

async fn check(layout: &Layout) -> Outcome {
    // The first backup is to have the cluster as `up` leaves it.
    if workspace::try_lock(&layout.configuration()).is_none() {
        return Outcome::Postponed("another keelson command is still running", POLL / 2);
    }
    attempt(layout, "--local=due".to_owned(), MAX_BACKUP_TIME).await
}
