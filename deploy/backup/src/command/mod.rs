//! `keelson backup`.

mod list;
mod newest;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use jiff::SignedDuration;
use keelson_cli::{Error, Result, output, say};
use keelson_formats::durations;
use keelson_formats::terminal::quoted;
use keelson_objects::quantity::Quantity;
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::files::{self, relocate};
use keelson_supervisor::machine;
use keelson_supervisor::processes::supervisor;

use crate::claims;
use crate::objects::Objects;
use crate::report::problems;
use crate::retention::Periods;
use crate::source::{Access, Source};
use crate::trial;
use crate::volumes::{self, Contents, Series};
use crate::{Present, Schedule, Shelf, automatic, local, s3, schedule, take, verify, workspace};

pub use newest::newest_good;

const VERIFY: &str = "verify";
const STALE: &str = "it was taken without a quorum, and may lack acknowledged writes";

#[derive(Args)]
#[command(
    override_usage = "keelson backup [OPTIONS] [LOCATION]\n       keelson backup <verify|list> [OPTIONS] <LOCATION>"
)]
pub struct Options {
    /// A file or s3://BUCKET/KEY; with --every a directory or s3://BUCKET/PREFIX. Without it, automatic backups are shown. After
    /// `verify`, a backup to open and check whole; after `list`, a directory or prefix. Neither needs a cluster
    #[arg(value_name = "LOCATION")]
    target: Option<String>,

    /// What follows `verify` or `list`. A subcommand would take that word from those who call their backup so.
    #[arg(hide = true, value_name = "BACKUP", conflicts_with_all = ["every", "allow_stale"])]
    verified: Option<String>,

    /// With `verify`: also put the backup's files into this new directory, to copy single ones back
    #[arg(long, value_name = "DIR", requires = "verified")]
    extract: Option<PathBuf>,

    #[command(flatten)]
    access: Access,

    /// Include the data of all nodes' local volumes, in restic repositories beside the backup
    #[arg(long, requires = "target", conflicts_with_all = ["allow_stale", "off", "now", "local", "newest"])]
    volumes: bool,

    /// For how long a claim's pods may be paused, so that its copy is of one instant; with 0 they never are
    #[arg(long, value_name = "TIME", requires = "volumes", default_value = "10s", value_parser = durations::parse)]
    max_pause: Duration,

    /// Take one now, and again after each such time, such as 6h
    #[arg(long, value_name = "TIME", requires = "target", value_parser = interval)]
    every: Option<SignedDuration>,

    /// How many of this server's scheduled backups stay
    #[arg(long, value_name = "N", requires = "every", default_value_t = 14, value_parser = clap::value_parser!(u16).range(1..=900))]
    keep: u16,

    #[command(flatten)]
    periods: Periods,

    /// Take no more scheduled backups
    #[arg(long, conflicts_with = "target")]
    off: bool,

    /// Take the next scheduled backup now
    #[arg(long, conflicts_with_all = ["target", "off"])]
    now: bool,

    /// Save what a store member has even if no quorum confirms it, as on the last server that is left
    #[arg(long, requires = "target", conflicts_with = "every")]
    allow_stale: bool,

    /// The backups that this server keeps for itself
    #[arg(long, value_enum, conflicts_with_all = ["target", "off", "now"])]
    local: Option<Local>,

    /// With --local on: the least time between two of them; 1h at first
    #[arg(long, value_name = "TIME", requires = "local", value_parser = interval)]
    local_every: Option<SignedDuration>,

    /// With --local on: the disk space for all of them; 1Gi at first
    #[arg(long, value_name = "QUANTITY", requires = "local", value_parser = size)]
    local_size: Option<u64>,

    /// Show the newest local or scheduled backup that verifies, and the command that restores it. The cluster need not run
    #[arg(long, conflicts_with_all = ["target", "off", "now", "local"])]
    newest: bool,

    /// The process ID of the supervisor, with which this one ends.
    #[arg(long, hide = true)]
    supervisor: Option<i32>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Local {
    /// Keep them, as a new server does
    On,
    /// Take no more; those that exist stay
    Off,
    /// Take one now
    Now,
    /// What the supervisor asks for
    #[value(hide = true)]
    Due,
}

impl Options {
    fn volumes(&self) -> Option<volumes::Settings> {
        self.volumes.then_some(volumes::Settings { max_pause: self.max_pause })
    }
}

fn interval(text: &str) -> Result<SignedDuration, String> {
    let time = text.parse().ok().filter(|time| *time >= SignedDuration::from_secs(1));
    time.ok_or_else(|| "write a time such as 30m or 24h".to_owned())
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = Quantity::from_value(&text.into()).ok().and_then(|size| u64::try_from(size.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or_else(|| "write a size of at least 1Mi, such as 500Mi or 2Gi".to_owned())
}

pub async fn backup(layout: &Layout, options: Options) -> Result<()> {
    match (options.target.as_deref(), &options.verified) {
        (Some(VERIFY), Some(location)) => return check(layout, location, &options).await,
        (Some("list"), Some(location)) => return list::list(layout, location, &options.access).await,
        (_, Some(second)) => return Err(Error::new(format!("unexpected argument {second}")).hint("name one location")),
        (Some(VERIFY), None) if options.every.is_none() => {
            let both =
                "to check a backup: keelson backup verify LOCATION; to save one of that name: keelson backup ./verify";
            // A script that was written for an earlier release means the file.
            if std::io::stdout().is_terminal() {
                return Err(Error::new("which backup is to be verified?").hint(both));
            }
            output::warn(format_args!("Warning: this saves a backup as ./verify, and checks no other ({both})"));
        }
        _ => {}
    }
    machine::need_root()?;
    options.supervisor.into_iter().try_for_each(end_with)?;
    Cluster::demand(layout)?.require_server("take backups on a server of the cluster")?;
    trial::refuse(&Cluster::demand(layout)?)?;
    let passphrase = options.access.passphrase()?;
    if options.volumes && passphrase.is_none() {
        output::warn(
            "Warning: without --passphrase-file, whoever reads the backup's file has the keys to its volumes.",
        );
    }
    match (&options.target, options.every, options.local) {
        (Some(target), None, _) => return save(layout, target, &options, passphrase.as_deref()).await,
        (Some(target), Some(every), _) => {
            let shelf = Shelf::new(target, &options.access.s3)?;
            if matches!(&shelf, Shelf::S3(bucket) if bucket.has_temporary_keys()) {
                say!(
                    "Warning: backups fail when the session token expires. Use --s3-credentials-file, and renew it there."
                );
            }
            let passphrase_file = options.access.passphrase_file.as_deref().and_then(s3::lasting);
            let mount_point = shelf.mount_point();
            let (keep, periods, volumes) = (options.keep, options.periods, options.volumes());
            Schedule { shelf, every, keep, passphrase, passphrase_file, mount_point, periods, volumes }
                .begin(layout)
                .await?;
        }
        (None, _, Some(action)) => return change_local(layout, action, &options).await,
        _ if options.off => files::remove(&layout.backup_schedule())?,
        _ if options.now => return schedule::take_next(layout).await,
        _ if options.newest => {
            let advice = newest_good(layout).await.map_err(|error| error.hint("see `keelson backup`"))?.advice();
            return output::lines([format!("On this server, {advice}")]);
        }
        _ => return show(layout).await,
    }
    schedule::show(layout, automatic::OVERDUE).await
}

/// Else a backup could go on after `keelson down`, and write into a directory that was purged.
fn end_with(supervisor: i32) -> Result<()> {
    let asked = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL);
    asked.map_err(|error| Error::tried("end with the supervisor", error))?;
    if nix::unistd::getppid().as_raw() == supervisor { Ok(()) } else { Err(Error::new("the supervisor has ended")) }
}

async fn save(layout: &Layout, target: &str, options: &Options, passphrase: Option<&str>) -> Result<()> {
    let (shelf, name) = Shelf::of_file(target, &options.access.s3)?;
    let _alone = options.volumes.then(|| workspace::lock(layout)).transpose()?;
    if shelf.names(name).await?.iter().any(|taken| taken == name) {
        return Err(Error::new(format!("{target} exists already")).hint("name another file"));
    }
    // The volumes come first, so that the store has the claims of all of them.
    let contents = match options.volumes() {
        Some(settings) => {
            volumes::take(layout, &Objects::open(&shelf)?, &Series::open(layout, "manual", passphrase)?, name, settings)
                .await?
        }
        None => volumes::count_left_out(layout).await,
    };
    let present =
        if options.allow_stale { Present::even_if_stale(layout).await } else { Present::confirmed(layout).await }?;
    let taken = take::take(layout, &present, passphrase, Some(&contents)).await?;
    shelf.put(name, &taken.file).await?;
    taken.warn_of_missing();
    if let Some(flaw) = taken.flaw {
        return Err(Error::new(format!("{target} is saved, and does not verify: {flaw}"))
            .hint("keep your earlier backups, mend the cluster and take another"));
    }
    if present.may_be_stale {
        say!("Warning: {STALE}.");
    }
    claims::note_saved(layout, &shelf, name, &contents).await;
    contents.require_complete(target)?;
    let flag = if passphrase.is_some() { " --passphrase-file FILE" } else { "" };
    say!(
        "Saved {target}. It holds the cluster's keys and Secrets. To use it: keelson restore {}{flag}",
        quoted(target)
    );
    Ok(())
}

async fn check(layout: &Layout, location: &str, options: &Options) -> Result<()> {
    let source = Source::of_file(location, &options.access)?;
    if let Some(directory) = options.extract.as_ref().filter(|directory| directory.exists()) {
        return Err(Error::new(format!("{} exists already", directory.display())).hint("name a new directory"));
    }
    let workspace = source.open(layout).await?;
    let verified = verify::unpacked(&Layout::new(workspace.path()))?;
    output::lines(&verified.lines)?;
    if let Some(directory) = &options.extract {
        files::directory(directory, 0o700)?;
        relocate::copy_contents(&workspace.path(), directory)?;
        output::lines([format!("Extracted: {}, with the cluster's keys; delete it afterwards", directory.display())])?;
    }
    volumes::verify(layout, &source.shelf, &source.name, &Contents::of_unpacked(&workspace.path())?).await?;
    if verified.may_be_stale {
        return Err(Error::new(format!("{location} is whole, but it may be stale: {STALE}"))
            .hint("it can be restored, if there is no better one"));
    }
    say!("\n{location} is good.");
    Ok(())
}

async fn change_local(layout: &Layout, action: Local, options: &Options) -> Result<()> {
    if action != Local::On && (options.local_every.is_some() || options.local_size.is_some()) {
        return Err(Error::new("--local-every and --local-size go with --local on"));
    }
    // One that cannot be read is written anew.
    let mut settings = local::Settings::load(layout).unwrap_or_default();
    match action {
        Local::On | Local::Off => {
            settings.enabled = action == Local::On;
            settings.every = options.local_every.unwrap_or(settings.every);
            settings.max_bytes = options.local_size.unwrap_or(settings.max_bytes);
            settings.save(layout)?;
        }
        Local::Now if !settings.enabled => {
            return Err(Error::new("local backups are off").hint("turn them on: keelson backup --local on"));
        }
        Local::Now | Local::Due => {}
    }
    if action != Local::On || supervisor::is_running(layout) {
        let taken = local::update(layout, action == Local::Now).await?;
        output::lines(taken.map(|file| format!("Saved {}.", file.display())))?;
    }
    if matches!(action, Local::On | Local::Off) { output::lines(local::describe(layout, &settings)?) } else { Ok(()) }
}

/// Fails if backups have stopped coming, so that monitoring can call it.
async fn show(layout: &Layout) -> Result<()> {
    let settings = local::Settings::load(layout)?;
    // On a server with a schedule alone, the output is what scripts of earlier releases read.
    if settings.enabled || !layout.backup_schedule().exists() {
        output::lines(local::describe(layout, &settings)?)?;
    }
    schedule::show(layout, automatic::OVERDUE).await?;
    match problems(layout) {
        none if none.is_empty() => Ok(()),
        problems => Err(Error::new("backups have stopped coming").listing(problems)),
    }
}
