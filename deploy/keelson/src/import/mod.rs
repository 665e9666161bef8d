//! `keelson import`: takes over a cluster of k3s or kubeadm, and goes back to it.
//!
//! The [`source`] is the old API. A pure [`plan`] decides what becomes of each object, and
//! [`settings`] of each flag. The first [`server`] makes a [`survey`] of what works, has the old
//! API [`freeze`], stops the [`old`] cluster on its machine, moves the volumes' [`directories`],
//! and fills the [`store`] before any API server runs. Each other machine is a [`follower`]. The
//! [`comparison`] repeats the survey. A [`record`] of the phase lets the command resume, and
//! [`back`] undoes it.

mod back;
mod comparison;
mod directories;
mod follower;
mod freeze;
mod images;
mod keys;
mod machine;
mod new_machine;
mod object;
mod old;
mod plan;
mod record;
mod report;
mod server;
mod settings;
mod source;
mod store;
mod survey;

use std::path::PathBuf;

use clap::Args;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_membership::join::line::Token;
use keelson_terminal::{Error, Result, prompt, say};
use record::{Phase, Record};
use report::Report;

#[derive(Args)]
#[group(id = "import")]
pub struct Options {
    /// On each further machine: the first server, as `keelson import` or `keelson token create` has
    /// printed it there
    #[arg(value_name = "HOST:PORT", requires = "token")]
    server: Option<String>,

    /// The token that was printed with it
    #[arg(long, requires = "server")]
    token: Option<Token>,

    /// Bring the objects of this cluster to a new machine. The old cluster is only read
    #[arg(long, value_name = "FILE", conflicts_with = "server")]
    kubeconfig: Option<PathBuf>,

    /// Only report what would be kept and replaced, and what would not work
    #[arg(long)]
    dry_run: bool,

    /// Do not ask after the report
    #[arg(long, short)]
    yes: bool,

    /// Go on although these are lost. The report names each in brackets
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    accept_loss: Vec<String>,

    /// Time that containers get to end before they are killed [default: that of each pod, and 30
    /// with --back]
    #[arg(long, value_name = "SECONDS")]
    grace_period: Option<u32>,

    /// Data directory of k3s [default: that of its config.yaml, or /var/lib/rancher/k3s]
    #[arg(long, value_name = "DIR", conflicts_with = "kubeconfig")]
    k3s_data_dir: Option<PathBuf>,

    /// Remove Keelson from this machine, put the volumes back as they are now, and start the old
    /// cluster
    #[arg(long, conflicts_with_all = ["server", "kubeconfig", "dry_run"])]
    back: bool,

    /// Check that all works which did before the import
    #[arg(long, conflicts_with_all = ["server", "kubeconfig", "dry_run", "back", "confirm"])]
    check: bool,

    /// Give up the way back, so that the old cluster can be uninstalled; on a new machine, start
    /// the cluster
    #[arg(long, conflicts_with_all = ["server", "kubeconfig", "dry_run", "back"])]
    confirm: bool,
}

impl Options {
    /// Prints the report, and returns whether the import is to begin.
    fn approve(&self, report: &Report) -> Result<bool> {
        report.print()?;
        report.require_accepted(&self.accept_loss)?;
        if self.dry_run {
            say!("Nothing was changed.");
            return Ok(false);
        }
        prompt::require_consent(self.yes, "Go on?").map(|()| true)
    }
}

pub async fn import(layout: &Layout, options: &Options) -> Result<()> {
    keelson_machine::host::need_root()?;
    let _alone = if options.dry_run {
        None
    } else {
        Some(lock(layout)?)
    };
    // The connection to the terminal may go through a pod that is about to stop.
    let _hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
    let record = Record::load(layout)?;
    match record {
        Some(record) if record.phase == Phase::Confirmed => Err(Error::new(
            "this machine has been imported, and that is confirmed",
        )
        .hint("see `keelson status`")),
        Some(record) if options.back => {
            let grace = options.grace_period.unwrap_or(old::USUAL_GRACE);
            back::go_back(layout, record, grace).await
        }
        // A machine that waits for its server to go back may follow again instead.
        Some(record)
            if record.phase == Phase::Returning
                && record
                    .server
                    .as_ref()
                    .and(options.server.as_ref())
                    .is_none() =>
        {
            Err(Error::new("this machine is on its way back")
                .hint("finish that: keelson import --back"))
        }
        Some(record) if options.confirm && record.old.is_none() => {
            new_machine::start(layout, record).await
        }
        Some(mut record) if options.confirm || options.check => {
            machine::require_running(layout, &record)?;
            comparison::require(layout, &mut record, &options.accept_loss).await?;
            if options.confirm {
                return back::confirm(layout, record, &options.accept_loss).await;
            }
            say!("All that was recorded before the import works.");
            Ok(())
        }
        Some(_) if options.dry_run => Err(Error::new("the import has begun")
            .hint("leave --dry-run out to go on, or type `keelson import --back`")),
        None if options.back || options.confirm || options.check => {
            Err(Error::new("nothing has been imported on this machine"))
        }
        Some(record) if record.server.is_some() != options.server.is_some() => {
            Err(Error::new("the import has begun with other arguments")
                .hint("type that command, or `keelson import --back`"))
        }
        record => {
            if record.is_none() {
                machine::require_bare(layout)?;
            }
            let outcome = match options.server.as_ref().zip(options.token.as_ref()) {
                Some((server, token)) => {
                    follower::follow(layout, options, server, token, record).await
                }
                None => server::take_over(layout, options, record).await,
            };
            match outcome.inspect_err(|_| machine::explain_failure(layout))? {
                Some(mut record) => {
                    comparison::try_now(layout, &mut record, &options.accept_loss).await?;
                    machine::say_next_steps();
                    Ok(())
                }
                None => Ok(()),
            }
        }
    }
}

/// Fails until the import is confirmed or undone: the cluster has the only copy of the old
/// cluster's volumes.
pub fn refuse_purge(layout: &Layout) -> Result<()> {
    match Record::load(layout)? {
        Some(record) if record.phase != Phase::Confirmed => Err(Error::new(
            "this machine's import is not confirmed, and a purge would delete the old cluster's volumes",
        )
        .hint("type `keelson import --back`, which removes Keelson; or first `keelson import --confirm`")),
        _ => Ok(()),
    }
}

/// The lock is outside of the directories that going back removes.
fn lock(layout: &Layout) -> Result<impl Drop> {
    let directory = layout.runtime().with_file_name("keelson-import");
    files::directory(&directory, 0o700)?;
    files::try_lock(&directory)?
        .ok_or_else(|| Error::new("another `keelson import` is running").hint("wait for its end"))
}
