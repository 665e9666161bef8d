//! Carries out one order on this machine, and undoes the change if it fails its [`probation`].
//!
//! The job's file says how far it has come. After a power cut the supervisor starts the job again,
//! and it repeats its last step.

use keelson_config::shared;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{files, host, kept};
use keelson_membership::fleet;
use keelson_membership::fleet::Task;
use keelson_supervisor::manifests;
use keelson_terminal::{Error, Result, say};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::baseline::Baseline;
use crate::protocol::{Action, Order, Outcome};
use crate::{installation, probation};

/// How often a change is attempted. A change that is interrupted this often may be what brings the
/// machine down.
const MAX_ATTEMPTS: u32 = 6;
const LOCK: &str = "lock";
const OUTCOME: &str = "outcome.json";

#[derive(Serialize, Deserialize)]
struct Job {
    order: Order,
    attempts: u32,
    /// How to undo the change. It is set once the way back has been prepared.
    undo: Option<Action>,
    /// Why the change is being undone.
    failure: Option<String>,
    /// How the pods fared before the change. A change that undoes another has none.
    #[serde(default)]
    baseline: Option<Baseline>,
    /// The ID of the upgrade that going back removes. A repeated step must not remove the upgrade
    /// before it too.
    #[serde(default)]
    upgrade: Option<String>,
}

impl Job {
    fn save(&self, layout: &Layout) -> Result<()> {
        files::write(
            &Task::Apply.file(layout),
            &serde_json::to_vec(self).expect("a job is always JSON"),
            0o600,
        )
    }
}

pub fn is_pending(layout: &Layout) -> bool {
    Task::Apply.file(layout).exists()
}

pub fn last_outcome(layout: &Layout) -> Outcome {
    files::json(&fleet::path(layout, OUTCOME)).unwrap_or_default()
}

/// Starts a job, unless the order is outdated or another server has delivered it.
pub fn accept(layout: &Layout, cluster: &Cluster, order: Order) -> Result<()> {
    let _alone = files::lock(&fleet::path(layout, LOCK))?;
    if is_pending(layout) || order.turn <= last_outcome(layout).turn {
        return Ok(());
    }
    let upgrade = match &order.action {
        Action::Install { upgrade, .. } => Some(upgrade.clone()),
        Action::Uninstall => installation::current(layout, cluster).map(|(upgrade, _)| upgrade),
        Action::Configure { .. } => None,
    };
    Job {
        order,
        attempts: 0,
        undo: None,
        failure: None,
        baseline: None,
        upgrade,
    }
    .save(layout)?;
    Task::Apply.start(layout)
}

/// Lets this server delete the objects that its manifests have lost, if it has the settings with
/// which the last rollout ended.
pub fn confirm_settings(layout: &Layout, revision: Option<&String>) -> Result<()> {
    let mark = manifests::provisional_mark(layout);
    if !mark.exists() {
        return Ok(());
    }
    // The next rollout may have begun since the caller read the record.
    let _alone = files::lock(&fleet::path(layout, LOCK))?;
    if !is_pending(layout) && shared::revision(layout).as_ref() == revision {
        files::remove(&mark)
    } else {
        Ok(())
    }
}

pub async fn run(layout: &Layout) -> Result<()> {
    let Some(_claim) = Task::Apply.claim(layout)? else {
        return Ok(());
    };
    let file = Task::Apply.file(layout);
    // A damaged job is dropped, and the servers deliver its order again.
    let job: Option<Job> = files::json_or_default(&file)?;
    let cluster = Cluster::demand(layout)?;
    if let Some(mut job) = job.filter(|job| job.order.turn > last_outcome(layout).turn) {
        let error = carry_out(layout, &cluster, &mut job)
            .await
            .err()
            .map(|error| error.to_string());
        say!(
            "This machine's step of a rollout has ended: {}",
            error.as_deref().unwrap_or("it is healthy")
        );
        let had_no_pods = job.baseline.is_some_and(|baseline| !baseline.has_pods());
        let outcome = Outcome {
            turn: job.order.turn,
            error,
            had_no_pods,
        };
        let outcome = serde_json::to_vec(&outcome).expect("texts are always JSON");
        // On a full disk, there is room for the outcome only after the clean-up.
        let save = || files::write(&fleet::path(layout, OUTCOME), &outcome, 0o600);
        let saved = save();
        installation::clean_up(layout, &cluster)?;
        saved.or_else(|_| save())?;
    }
    probation::end(layout, &cluster)?;
    files::remove(&file)
}

async fn carry_out(layout: &Layout, cluster: &Cluster, job: &mut Job) -> Result<()> {
    if job.undo.is_none() {
        if !job.order.action.is_undo() {
            job.baseline = Some(probation::begin(layout, cluster).await?);
        }
        job.undo = prepare(layout, cluster, &job.order.action).await?;
    }
    let failure = match job.failure.clone() {
        Some(failure) => failure,
        None => match attempt(layout, cluster, job).await {
            Ok(()) => return Ok(()),
            Err(error) => error.to_string(),
        },
    };
    job.failure = Some(failure.clone());
    // A full disk must not keep the change from being undone.
    let _ = job.save(layout);
    if let Some(undo) = &job.undo
        && let Err(error) = perform(layout, cluster, job, undo).await
    {
        return Err(Error::new(format!(
            "{failure}; and after going back: {error}"
        )));
    }
    Err(Error::new(failure))
}

async fn attempt(layout: &Layout, cluster: &Cluster, job: &mut Job) -> Result<()> {
    job.attempts += 1;
    if job.attempts > MAX_ATTEMPTS {
        return Err(Error::new(format!(
            "the change was interrupted {MAX_ATTEMPTS} times"
        )));
    }
    job.save(layout)?;
    perform(layout, cluster, job, &job.order.action).await
}

/// Does the part of an action that can fail without changing the machine. Returns the action that
/// undoes it.
async fn prepare(layout: &Layout, cluster: &Cluster, action: &Action) -> Result<Option<Action>> {
    match action {
        Action::Install { upgrade, package } => {
            installation::prepare(layout, cluster, upgrade, package)
                .await
                .map(|()| Some(Action::Uninstall))
        }
        Action::Configure { is_undo: false, .. } => {
            if cluster.is_server() {
                files::write(&manifests::provisional_mark(layout), b"", 0o600)?;
            }
            Ok(Some(Action::Configure {
                bundle: shared::installed(layout)?,
                is_undo: true,
            }))
        }
        Action::Configure { is_undo: true, .. } | Action::Uninstall => Ok(None),
    }
}

async fn perform(layout: &Layout, cluster: &Cluster, job: &Job, action: &Action) -> Result<()> {
    let baseline = job.baseline.as_ref().filter(|_| !action.is_undo());
    let is_installed =
        |(upgrade, _): (String, bool)| job.upgrade.as_ref().is_none_or(|own| *own == upgrade);
    match action {
        Action::Install { package, .. } => {
            installation::install(layout, cluster, package).await?;
            restart(layout, cluster, "upgrade", baseline).await?;
            installation::confirm(layout, cluster)
        }
        Action::Uninstall if !installation::current(layout, cluster).is_some_and(is_installed) => {
            Ok(())
        }
        Action::Uninstall => {
            installation::reinstall_previous(layout, cluster).await?;
            restart(layout, cluster, "upgrade", baseline).await?;
            installation::forget(layout, cluster)
        }
        Action::Configure { bundle, is_undo } => {
            shared::install(layout, bundle.as_ref())?;
            if *is_undo {
                let _alone = files::lock(&layout.configuration())?;
                keelson_config::store_without_fallback(layout, &mut Cluster::demand(layout)?)?;
            }
            restart(layout, cluster, "up", baseline).await
        }
    }
}

/// Runs the command that a person would type on this machine, and waits for the machine to be
/// healthy.
async fn restart(
    layout: &Layout,
    cluster: &Cluster,
    subcommand: &str,
    baseline: Option<&Baseline>,
) -> Result<()> {
    let installed = installation::path_of(cluster, "keelson");
    let keelson = if installed.exists() {
        installed
    } else {
        host::this_binary()?
    };
    let mut command = Command::new(&keelson);
    command
        .arg(subcommand)
        .arg("--root")
        .arg(layout.root())
        .arg("--binaries")
        .arg(&cluster.binaries);
    let outcome = installation::run(command.env_remove("SUDO_USER")).await;
    if !kept::filters_strangers(&keelson) {
        host::firewall::admit_strangers(cluster);
    }
    outcome?;
    probation::pass(layout, cluster, baseline).await
}
