//! Executes the plan of the rollouts, on every server at once. The coordinator ends when nothing
//! can be done now, and the supervisor starts it again for as long as a machine may have to catch
//! up.

use std::time::{Duration, Instant};

use futures::future::join_all;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_membership::fleet::Task;
use keelson_terminal::{Error, Result};

use crate::machines::{self, CallError, Machine};
use crate::plan::{Change, Reports, Rollout};
use crate::protocol::{Action, Order, Outcome, Report, Request};
use crate::record::{self, Record};
use crate::{job, package};

const PAUSE: Duration = Duration::from_secs(1);
const LIST_EVERY: Duration = Duration::from_secs(10);
/// How long the coordinator is restarted after it was woken, even without work. A command may take
/// this long between waking the servers and writing its rollout.
const KEEP_AWAKE: Duration = Duration::from_secs(3600);

/// Starts the coordinator, and has the supervisor start it again from now on.
pub fn wake(layout: &Layout) -> Result<()> {
    files::write(
        &Task::Coordinate.file(layout),
        jiff::Timestamp::now().to_string().as_bytes(),
        0o600,
    )?;
    Task::Coordinate.start(layout)
}

pub async fn run(layout: &Layout) -> Result<()> {
    let Some(_claim) = Task::Coordinate.claim(layout)? else {
        return Ok(());
    };
    // Each server measures time by its own monotonic clock, so a wrong wall clock fails no machine.
    let (mut progress, mut progressed_at, mut list_at) =
        (Vec::new(), Instant::now(), Instant::now());
    loop {
        let cluster = Cluster::demand(layout)?;
        let before = Record::read(layout, &cluster).await?;
        let now = Vec::from_iter(before.rollouts().map(|rollout| Rollout {
            waits_for: None,
            ..rollout.clone()
        }));
        if now != progress {
            (progress, progressed_at) = (now, Instant::now());
        }
        let mut record = before.clone();
        if Instant::now() >= list_at {
            // Without the API, the rollout goes on with the machines that it knows.
            if let Ok(machines) = machines::all(layout, &cluster).await {
                record.update_machines(&machines);
            }
            list_at = Instant::now() + LIST_EVERY;
        }
        step(layout, &mut record, progressed_at.elapsed()).await;
        if record != before {
            record.write(layout).await?;
            // Pause, or two servers that see a machine differently would overwrite each other's
            // record in a tight loop.
            tokio::time::sleep(PAUSE / 5).await;
        } else if record.rollouts().any(Rollout::is_active) {
            tokio::time::sleep(PAUSE).await;
        } else {
            job::confirm_settings(layout, record.settings_revision())?;
            return clean_up(layout, &record);
        }
    }
}

async fn step(layout: &Layout, record: &mut Record, stalled: Duration) {
    let revision = record.revision;
    for slot in record.order_of_work() {
        let Some(rollout) = record.rollout_mut(slot) else {
            continue;
        };
        let reports = ask(layout, rollout).await;
        rollout.step(&reports, stalled, revision);
        if rollout.is_active() {
            return;
        }
    }
}

/// Collects the reports, and delivers the order of the present turn to each machine that does not
/// have it.
async fn ask(layout: &Layout, rollout: &Rollout) -> Reports {
    let machines = rollout.to_ask();
    let reports = machines
        .iter()
        .zip(machines::reports(layout, &machines).await);
    let delivered = reports.map(async |(machine, report)| {
        let mut report = report.ok()?;
        let lacks_order =
            rollout.has_turn() && !report.is_busy && report.last_outcome.turn < rollout.turn;
        // After any error but a rejection, the next round or another server delivers the order.
        if lacks_order
            && let Err(CallError::Rejected(rejection)) =
                deliver(layout, rollout, machine, &report).await
        {
            report.last_outcome = Outcome {
                turn: rollout.turn,
                error: Some(rejection),
                ..Outcome::default()
            };
        }
        Some((machine.name.clone(), report))
    });
    join_all(delivered).await.into_iter().flatten().collect()
}

/// Sends a machine the order of the present turn, with the package or the settings that the order
/// needs.
async fn deliver(
    layout: &Layout,
    rollout: &Rollout,
    machine: &Machine,
    report: &Report,
) -> Result<(), CallError> {
    let action = match &rollout.change {
        Change::Upgrade { .. } if rollout.is_back => Action::Uninstall,
        Change::Upgrade { id, packages } => {
            let package = package::choose(packages, &report.platform)
                .map_err(Error::new)?
                .clone();
            machine
                .send_package(layout, &package, &package.path(layout))
                .await?;
            Action::Install {
                upgrade: id.clone(),
                package,
            }
        }
        Change::Settings { .. } => {
            let bundle = record::bundle(layout, rollout.settings(), machine.role).await?;
            Action::Configure {
                bundle,
                is_undo: rollout.is_back,
            }
        }
    };
    machine
        .try_call(
            layout,
            &Request::Apply(Order {
                turn: rollout.turn,
                action,
            }),
        )
        .await
}

/// Removes the packages that no machine needs any more. If no work is left, the supervisor stops
/// restarting the coordinator.
fn clean_up(layout: &Layout, record: &Record) -> Result<()> {
    let mark = Task::Coordinate.file(layout);
    let age = mark
        .metadata()
        .and_then(|file| file.modified())
        .ok()
        .and_then(|time| time.elapsed().ok());
    if age.is_some_and(|age| age < KEEP_AWAKE) {
        return Ok(());
    }
    let upgrades = record
        .upgrade
        .iter()
        .flat_map(Rollout::with_earlier)
        .filter(|rollout| rollout.has_work());
    let needed = Vec::from_iter(
        upgrades
            .flat_map(|rollout| rollout.change.packages())
            .map(|it| it.path(layout)),
    );
    let stored = files::entries(&package::directory(layout));
    stored
        .iter()
        .filter(|path| !needed.contains(path))
        .try_for_each(|path| files::remove(path))?;
    if record.rollouts().any(Rollout::has_work) {
        Ok(())
    } else {
        files::remove(&mark)
    }
}
