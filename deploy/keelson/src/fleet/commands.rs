//! `keelson upgrade --cluster` and `keelson config apply`: they begin a rollout, and show its
//! progress.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::{join_all, try_join_all};
use keelson_config::shared::Settings;
use keelson_fleet::machines::{self, Machine, Role};
use keelson_fleet::package::Package;
use keelson_fleet::plan::{Change, Rollout};
use keelson_fleet::protocol::Request;
use keelson_fleet::record::{self, Record};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_terminal::{Error, Progress, Result, retry, say};

use super::progress;

const POLL: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a command waits for the store. The store of a single server is down while the server is
/// upgraded, and while that is undone.
const STORE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

#[derive(Args)]
pub struct UpgradeOptions {
    /// Upgrade all machines: servers one at a time, then workers in batches. Type it on a server.
    /// Without a package, show the progress of the last upgrade; with --back, undo it
    #[arg(long, conflicts_with = "binaries")]
    pub cluster: bool,
    /// With --cluster: a .deb or .tar.gz for each architecture
    #[arg(value_name = "PACKAGE", requires = "cluster", conflicts_with = "back")]
    packages: Vec<PathBuf>,
    #[command(flatten)]
    batch: Batch,
}

#[derive(Args)]
pub struct Batch {
    /// How many of the cluster's workers change at once, after the first [default: a fifth of the
    /// machines, 20 at most]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    batch: Option<u8>,
}

#[derive(Subcommand)]
pub enum ConfigAction {
    /// Replace the settings that all machines share, and roll them out. Type it on a server
    Apply {
        /// A configuration file, or a directory with config.yaml. The files that it names, and
        /// `manifests` beside it, go with it
        path: PathBuf,
        #[command(flatten)]
        batch: Batch,
        #[command(flatten)]
        prune: Prune,
    },
    /// Write the shared settings into a new directory, to be edited and applied
    Export { directory: PathBuf },
    /// Return to the shared settings from before the last `apply`. This works without the API
    Undo(Prune),
}

#[derive(Args)]
pub struct Prune {
    /// Go on even though this removes objects from the manifests, and so deletes them
    #[arg(long)]
    prune: bool,
}

impl Prune {
    fn check(&self, before: &Settings, after: &Settings) -> Result<()> {
        let removed = if self.prune {
            Vec::new()
        } else {
            before.objects_removed_by(after)?
        };
        if removed.is_empty() {
            return Ok(());
        }
        Err(Error::new("nothing was changed, because these objects would be deleted")
            .listing(removed)
            .hint("add --prune if they should be; `keelson config export DIR` gives you the present files"))
    }
}

/// Selects one of the two rollouts of a record.
type Kind = fn(&mut Record) -> &mut Option<Rollout>;
const UPGRADE: Kind = |record| &mut record.upgrade;
const SETTINGS: Kind = |record| &mut record.settings;

pub async fn upgrade(
    layout: &Layout,
    cluster: &Cluster,
    options: &UpgradeOptions,
    back: bool,
) -> Result<()> {
    if back {
        return go_back(layout, cluster, UPGRADE).await;
    }
    if options.packages.is_empty() {
        return follow(layout, cluster, UPGRADE, false).await;
    }
    let given = describe_packages(&options.packages)?;
    let packages: Vec<Package> = given.iter().map(|(package, _)| package.clone()).collect();
    let record = Record::read(layout, cluster).await?;
    let last = record.upgrade.as_ref().and_then(Rollout::in_force);
    // With the same ID, machines that have been upgraded are left alone when a package for further
    // ones is added.
    let id = match last.map(|last| &last.change) {
        Some(Change::Upgrade {
            id,
            packages: earlier,
        }) if earlier.iter().all(|it| packages.contains(it)) => id.clone(),
        _ => hex::encode(rand::random::<[u8; 6]>()),
    };
    let change = Change::Upgrade { id, packages };
    if !record
        .upgrade
        .as_ref()
        .is_some_and(|last| is_under_way(last, &change))
    {
        let rollout = prepare(layout, cluster, &record, change, &options.batch).await?;
        Progress::unnumbered()
            .step(
                "Copying the packages to the servers",
                distribute(layout, &rollout, &given),
            )
            .await?;
        begin(layout, cluster, UPGRADE, record, &rollout).await?;
    }
    follow(layout, cluster, UPGRADE, false).await
}

fn is_under_way(rollout: &Rollout, change: &Change) -> bool {
    rollout.failure.is_none() && rollout.is_active() && rollout.change == *change
}

fn describe_packages(paths: &[PathBuf]) -> Result<Vec<(Package, &Path)>> {
    let mut all: Vec<(Package, &Path)> = Vec::new();
    for path in paths {
        let package = Package::describe(path)?;
        say!(
            "Keelson {} for {} has the SHA-256 {}.",
            package.version,
            package.platform.architecture,
            package.sha256
        );
        if all.iter().any(|(other, _)| {
            other.version != package.version || other.platform == package.platform
        }) {
            return Err(Error::new(format!(
                "{} does not go with the packages before it",
                path.display()
            ))
            .hint("give packages of one version, and one of each kind for an architecture"));
        }
        all.push((package, path));
    }
    all.sort_by_key(|(package, _)| package.sha256.clone());
    Ok(all)
}

/// Sends every package to every server, so that the rollout does not depend on this server.
async fn distribute(
    layout: &Layout,
    rollout: &Rollout,
    packages: &[(Package, &Path)],
) -> Result<()> {
    let send_all = async |server: &Machine| {
        for (package, path) in packages {
            server
                .send_package(layout, package, path)
                .await
                .map_err(|error| error.naming(server))?;
        }
        Ok(())
    };
    try_join_all(servers(rollout).map(&send_all))
        .await
        .map(drop)
}

pub async fn configure(layout: &Layout, cluster: &Cluster, action: ConfigAction) -> Result<()> {
    let record = Record::read(layout, cluster).await?;
    let present = record::read_settings(layout, record.settings_revision()).await?;
    match action {
        ConfigAction::Apply { path, batch, prune } => {
            let settings = Settings::read(&path)?;
            prune.check(&present, &settings)?;
            say!(
                "The settings are: {}",
                Vec::from_iter(settings.servers.keys().map(String::as_str)).join(", ")
            );
            let in_force = record
                .settings
                .as_ref()
                .and_then(Rollout::in_force)
                .filter(|_| settings == present);
            match in_force.map(|rollout| rollout.change.clone()) {
                Some(change)
                    if record
                        .settings
                        .as_ref()
                        .is_some_and(|last| is_under_way(last, &change)) => {}
                // This tries the machines again that have failed, and keeps the way back.
                Some(change) => {
                    let rollout = prepare(layout, cluster, &record, change, &batch).await?;
                    begin(layout, cluster, SETTINGS, record, &rollout).await?;
                }
                None => replace_settings(layout, cluster, record, &settings, &batch).await?,
            }
            follow(layout, cluster, SETTINGS, false).await
        }
        ConfigAction::Export { directory } => export(present, &directory),
        ConfigAction::Undo(prune) => {
            if let Some(Change::Settings { from, .. }) = record
                .settings
                .and_then(|last| last.undoing())
                .map(|it| it.change)
            {
                prune.check(
                    &present,
                    &record::read_settings(layout, from.as_ref()).await?,
                )?;
            }
            go_back(layout, cluster, SETTINGS).await
        }
    }
}

async fn replace_settings(
    layout: &Layout,
    cluster: &Cluster,
    record: Record,
    settings: &Settings,
    batch: &Batch,
) -> Result<()> {
    let (from, to) = (
        record.settings_revision().cloned(),
        hex::encode(rand::random::<[u8; 6]>()),
    );
    let rollout = prepare(
        layout,
        cluster,
        &record,
        Change::Settings {
            from,
            to: to.clone(),
        },
        batch,
    )
    .await?;
    record::write_settings(layout, &to, settings).await?;
    begin(layout, cluster, SETTINGS, record, &rollout).await
}

fn export(settings: Settings, directory: &Path) -> Result<()> {
    if !files::all_names(directory)?.is_empty() {
        return Err(Error::new(format!("{} is not empty", directory.display()))
            .hint("name a new directory"));
    }
    settings.export(directory)?;
    say!("Wrote the shared settings to {}.", directory.display());
    Ok(())
}

pub async fn require_no_rollout(layout: &Layout, cluster: &Cluster) -> Result<()> {
    require_idle(&Record::read(layout, cluster).await?)
}

fn require_idle(record: &Record) -> Result<()> {
    match record
        .rollouts()
        .find(|rollout| rollout.is_active())
        .map(|rollout| &rollout.change)
    {
        None => Ok(()),
        Some(Change::Upgrade { .. }) => Err(Error::new("an upgrade of the cluster is under way")
            .hint("wait for it with `keelson upgrade --cluster`, or add --back to undo it")),
        Some(Change::Settings { .. }) => Err(Error::new("shared settings are being rolled out")
            .hint("see `keelson status --cluster`, or type `keelson config undo`")),
    }
}

fn servers(rollout: &Rollout) -> impl Iterator<Item = &Machine> {
    rollout
        .entries
        .iter()
        .map(|entry| &entry.machine)
        .filter(|machine| machine.role == Role::Server)
}

/// Creates a rollout, and wakes the servers' coordinators. Fails before anything changes if
/// something speaks against the rollout.
async fn prepare(
    layout: &Layout,
    cluster: &Cluster,
    record: &Record,
    change: Change,
    batch: &Batch,
) -> Result<Rollout> {
    require_idle(record)?;
    let all = machines::all(layout, cluster).await?;
    let voters: Vec<Machine> = all
        .iter()
        .filter(|machine| machine.is_voter())
        .cloned()
        .collect();
    let rollout = Rollout::new(
        change,
        batch
            .batch
            .map_or(all.len().div_ceil(5).min(20), usize::from),
        all,
    );
    for (machine, report) in voters
        .iter()
        .zip(machines::require_healthy(layout, &voters).await?)
    {
        // Workers must not get ahead of a server.
        let is_needed =
            matches!(rollout.change, Change::Upgrade { .. }) && machine.role == Role::Server;
        if let Some(obstacle) = rollout
            .obstacle(&report)
            .filter(|_| is_needed && !rollout.is_reached(&report))
        {
            return Err(Error::new(format!(
                "nothing was changed, because the server {} {obstacle}",
                machine.name
            ))
            .hint("give a package that it takes, or upgrade it by hand first"));
        }
    }
    wake(layout, &rollout).await.map(|()| rollout)
}

async fn wake(layout: &Layout, rollout: &Rollout) -> Result<()> {
    join_all(servers(rollout).map(|server| server.call::<()>(layout, &Request::Coordinate)))
        .await
        .into_iter()
        .collect()
}

/// Changes one rollout in the record, which coordinators may be writing at the same time.
async fn update(
    layout: &Layout,
    cluster: &Cluster,
    kind: Kind,
    edit: impl Fn(&mut Record) -> Result<Rollout>,
) -> Result<()> {
    let attempt = async || {
        let mut record = Record::read(layout, cluster).await?;
        let rollout = match edit(&mut record) {
            Ok(rollout) => rollout,
            Err(error) => return Ok(Err(error)),
        };
        let replaced = kind(&mut record).replace(rollout.clone());
        match record.write(layout).await? {
            true => Ok(Ok((rollout, replaced))),
            false => Err(Error::new("the rollouts keep changing")),
        }
    };
    let (rollout, replaced) = retry(WRITE_TIMEOUT, POLL, attempt).await??;
    // An error is ignored: one awake coordinator is enough, and this server's has been woken
    // before.
    let _ = wake(layout, &rollout).await;
    for obsolete in replaced
        .iter()
        .flat_map(Rollout::revisions)
        .filter(|it| !rollout.revisions().contains(it))
    {
        // The rollout may be restarting the store already, and a revision that stays does no harm.
        let _ = record::delete_settings(layout, obsolete).await;
    }
    Ok(())
}

/// Writes a new rollout, unless somebody has begun another one since `seen`, the record from which
/// it was made.
async fn begin(
    layout: &Layout,
    cluster: &Cluster,
    kind: Kind,
    mut seen: Record,
    rollout: &Rollout,
) -> Result<()> {
    let target = |record: &mut Record| {
        kind(record)
            .as_ref()
            .map(|last| (last.change.clone(), last.is_back))
    };
    let expected = target(&mut seen);
    let replace = |record: &mut Record| {
        require_idle(record)?;
        match target(record) == expected {
            true => Ok(rollout.clone().after(kind(record).as_ref())),
            false => Err(Error::new("somebody else has made a change meanwhile")
                .hint("type the command again")),
        }
    };
    update(layout, cluster, kind, replace).await
}

fn no_rollout() -> Error {
    Error::new("the cluster has had no such change")
        .hint("begin one with `keelson upgrade --cluster PACKAGE` or `keelson config apply`")
}

async fn go_back(layout: &Layout, cluster: &Cluster, kind: Kind) -> Result<()> {
    keelson_fleet::coordinator::wake(layout)?;
    let cancel = |record: &mut Record| {
        let last = kind(record).clone().ok_or_else(no_rollout)?;
        // Two rollouts of a kind must not have turns at once.
        if last.reinstated().is_some_and(Rollout::has_turn) && !last.is_undone() {
            return Err(
                Error::new("a machine is catching up with the upgrade before")
                    .hint("type the command again"),
            );
        }
        last.undoing().ok_or_else(|| {
            Error::new("nothing was changed, because the last change has gone back already")
                .hint("to go further back, apply the earlier settings, or install the earlier version on each machine")
        })
    };
    update(layout, cluster, kind, cancel).await?;
    follow(layout, cluster, kind, true).await
}

/// Prints each change of the rollout until its end.
async fn follow(
    layout: &Layout,
    cluster: &Cluster,
    kind: Kind,
    is_meant_to_go_back: bool,
) -> Result<()> {
    let mut shown = BTreeMap::<String, String>::new();
    loop {
        let mut record = retry(STORE_TIMEOUT, POLL, async || {
            Record::read(layout, cluster).await
        })
        .await?;
        let rollout = kind(&mut record).take().ok_or_else(no_rollout)?;
        for (subject, line) in progress::lines(&rollout) {
            if shown.insert(subject, line.clone()).as_ref() != Some(&line) {
                say!("{line}");
            }
        }
        if !rollout.is_active() {
            return progress::conclude(&rollout, is_meant_to_go_back);
        }
        tokio::time::sleep(POLL).await;
    }
}
