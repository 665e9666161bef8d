//! Keeps a guard process running while there are orders for one, and kills pods in its place if it
//! fails. Nothing here waits for the API.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use keelson_fencing::holder::Watchdog;
use keelson_files::{PARENTS, Volatile};
use keelson_process::BoxError;
use nodeagent_pods::context::Context;
use nodeagent_resources::events;
use nodeagent_volumes::kernel::boot_time;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::guard;
use crate::guard::exchange::{Exchange, Orders, Report, Settings};
use crate::options::Options;

const PERIOD: Duration = Duration::from_millis(250);
/// The age of its report at which a guard is replaced, in time for the watchdog and the lease.
const MAX_SILENCE: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(6);

pub struct Supervisor {
    context: Context,
    exchange: Exchange,
    cgroup: String,
    pub settings: Settings,
    pub orders: watch::Sender<Option<Orders>>,
    pub report: watch::Sender<Report>,
}

/// The state that the loop keeps between its rounds.
#[derive(Default)]
struct Progress {
    started: Option<Instant>,
    had_lease: bool,
    error: Option<String>,
}

impl Supervisor {
    /// Creates the supervisor, with the orders that an earlier agent has left.
    pub fn new(context: Context, options: &Options) -> Result<Supervisor, BoxError> {
        let exchange = Exchange::of_this_boot(&options.runtime_dir)?;
        let cgroup = format!(
            "{}/{}",
            context.node.cgroup_root.trim_end_matches('/'),
            guard::ARGUMENT
        );
        let settings = Settings {
            kubeconfig: options.kubeconfig.clone(),
            cgroup: context
                .runtime
                .cgroup_directory(&cgroup)
                .unwrap_or_default(),
            watchdog: options.fencing_watchdog.clone(),
        };
        // Orders that cannot be read are made again from the pods, and a guard keeps its last ones
        // meanwhile.
        let orders = exchange
            .read::<Orders>()
            .ok()
            .flatten()
            .map(|orders| Orders {
                settings: settings.clone(),
                ..orders
            });
        Ok(Supervisor {
            context,
            exchange,
            cgroup,
            settings,
            orders: watch::Sender::new(orders),
            report: Default::default(),
        })
    }

    pub async fn run(&self) {
        let (mut changes, mut progress) = (self.orders.subscribe(), Progress::default());
        loop {
            let orders = changes.borrow_and_update().clone();
            let outcome = match &orders {
                Some(orders) => self.supervise(orders, &mut progress).await,
                None => self.exchange.remove::<Orders>().map_err(Into::into),
            };
            let error = outcome.err().map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|_| error != progress.error) {
                self.warn(
                    "FencingGuardFailed",
                    format!("Cannot run the guard of pods with fast failover: {error}"),
                );
            }
            progress.error = error;
            if orders.is_none() && progress.error.is_none() {
                progress = Progress::default();
                let _ = changes.changed().await;
            } else {
                let _ = tokio::time::timeout(PERIOD, changes.changed()).await;
            }
        }
    }

    async fn supervise(&self, orders: &Orders, progress: &mut Progress) -> Result<(), BoxError> {
        // The clock is read first: a pause after that must not make a renewed lease look expired.
        let now = boot_time();
        if let Ok(Some(report)) = self.exchange.read::<Report>() {
            self.report.send_replace(report);
        }
        let report = self.report.borrow().clone();
        orders.kill_uncovered(report.lease, now);
        let has_lease = report.lease.held(now).is_some();
        if std::mem::replace(&mut progress.had_lease, has_lease) && !has_lease {
            self.warn(
                "LeaseLost",
                format!(
                    "Stopped the pods with fast failover. {}",
                    why_no_lease(&report)
                ),
            );
        }
        Volatile.create_directory(&self.exchange.directory, 0o700)?;
        self.exchange.write(orders)?;
        let is_silent = report.at + MAX_SILENCE < now;
        let is_due = match progress.started {
            Some(started) => is_silent && started.elapsed() > START_TIMEOUT,
            // An earlier agent's guard stays, unless it is of another release and has nothing left
            // to disarm.
            None => {
                is_silent
                    || (self.is_outdated()
                        && (orders.wants_watchdog() || report.watchdog == Watchdog::Disarmed))
            }
        };
        if is_due {
            progress.started = Some(Instant::now());
            self.start().await?;
        }
        Ok(())
    }

    fn is_outdated(&self) -> bool {
        let binary =
            |process: &str| std::fs::read_link(PathBuf::from_iter(["/proc", process, "exe"])).ok();
        let pids = nodeagent_runtime::pids_below(&self.settings.cgroup).unwrap_or_default();
        !pids
            .iter()
            .any(|pid| binary(&pid.to_string()) == binary("self"))
    }

    async fn start(&self) -> Result<(), BoxError> {
        // The wait is bounded, because a guard that does not die must not keep this loop from
        // killing pods.
        let ended =
            tokio::time::timeout(4 * PERIOD, self.context.runtime.empty_cgroup(&self.cgroup)).await;
        ended.map_err(|_| "the last one does not end")??;
        Volatile.create_directory(&self.settings.cgroup, PARENTS)?;
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("nodeagent")
            .arg(guard::ARGUMENT)
            .arg(&self.exchange.directory);
        let child = command.stdin(Stdio::null()).process_group(0).spawn()?;
        tracing::info!(
            pid = child.id(),
            "started the guard of pods with fast failover"
        );
        Ok(())
    }

    fn warn(&self, reason: &str, message: String) {
        tracing::warn!(reason, "{message}");
        self.context
            .recorder
            .warning(&events::of_node(&self.context.node.name), reason, message);
    }
}

pub fn why_no_lease(report: &Report) -> String {
    let errors: String = report
        .errors
        .iter()
        .map(|(what, error)| format!("; {what}: {error}"))
        .collect();
    format!(
        "The node needs promises from a majority of the store's voters, and must reach their peer ports{errors}"
    )
}
