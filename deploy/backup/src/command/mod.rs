//! `keelson backup`.

mod change;
mod list;
mod newest;
mod next;
mod options;
mod save;
mod show;
mod verify;
mod verify_volumes;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host;
use keelson_machine::processes::supervisor;
use keelson_terminal::{Error, Result, output};
pub use newest::newest_good;
pub use options::Options;
use options::{Action, Local};

use crate::{local, trial};

const NONE: &str =
    "No automatic backups are scheduled. To begin: keelson backup DIRECTORY --every 6h";

pub async fn backup(layout: &Layout, options: Options) -> Result<()> {
    let takes_a_backup = options.names_a_setting() || options.target.is_some() || options.now;
    match &options.action {
        Some(_) if takes_a_backup || options.off || options.newest || options.local.is_some() => {
            return Err(Error::new(
                "`list` and `verify` take only a location and the flags that open a backup",
            )
            .hint("to save a backup of such a name, write ./list or ./verify"));
        }
        Some(Action::List { location }) => {
            return list::list(layout, location.as_deref(), &options.access).await;
        }
        Some(Action::Verify { location, extract }) => {
            return verify::verify(
                layout,
                location.as_deref(),
                &options.access,
                extract.as_deref(),
            )
            .await;
        }
        None => {}
    }
    host::need_root()?;
    options.supervisor.into_iter().try_for_each(end_with)?;
    Cluster::demand(layout)?.require_server("take backups on a server of the cluster")?;
    trial::refuse(&Cluster::demand(layout)?)?;
    match &options {
        Options {
            local: Some(action),
            ..
        } => change_local(layout, *action, &options).await,
        Options {
            due: Some(name), ..
        } => next::when_due(layout, name).await,
        Options { now: true, .. } => next::now(layout).await,
        Options { off: true, .. } => change::turn_off(layout, &options).await,
        Options { newest: true, .. } => {
            let advice = newest_good(layout)
                .await
                .map_err(|error| error.hint("see `keelson backup`"))?
                .advice();
            output::lines([format!("On this server, {advice}")])
        }
        Options {
            target: Some(_),
            every: None,
            ..
        } if options.names_a_schedule() => Err(Error::new(
            "--schedule and the flags that begin with --keep are for a schedule",
        )
        .hint("add --every, such as --every 6h")),
        Options {
            target: Some(target),
            every: None,
            ..
        } => save::save(layout, target, &options).await,
        _ if options.names_a_setting() || options.access.names_any() => {
            change::set(layout, &options).await
        }
        _ => show::show(layout).await,
    }
}

/// Else a backup could go on after `keelson down`, and write into a directory that was purged.
fn end_with(supervisor: i32) -> Result<()> {
    let asked = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL);
    asked.map_err(|error| Error::tried("end with the supervisor", error))?;
    if nix::unistd::getppid().as_raw() == supervisor {
        Ok(())
    } else {
        Err(Error::new("the supervisor has ended"))
    }
}

async fn change_local(layout: &Layout, action: Local, options: &Options) -> Result<()> {
    if action != Local::On && (options.local_every.is_some() || options.local_size.is_some()) {
        return Err(Error::new(
            "--local-every and --local-size go with --local on",
        ));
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
            return Err(
                Error::new("local backups are off").hint("turn them on: keelson backup --local on")
            );
        }
        Local::Now | Local::Due => {}
    }
    if action != Local::On || supervisor::is_running(layout) {
        let taken = local::update(layout, action == Local::Now).await?;
        output::lines(taken.map(|file| format!("Saved {}.", file.display())))?;
    }
    if matches!(action, Local::On | Local::Off) {
        output::lines(local::describe(layout, &settings)?)
    } else {
        Ok(())
    }
}
