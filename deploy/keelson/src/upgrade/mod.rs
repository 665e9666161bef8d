//! New binaries under a cluster that runs, and the way back.
//!
//! Every `up` checks whether the binaries differ from those that ran. Then it keeps the old ones
//! with a backup ([`kept`]) and replaces one process after the other ([`rolling`]). What is left to
//! do is read from the processes themselves, so an upgrade that was cut short goes on with the next
//! `up`.

mod adjacent;
mod generations;
mod kept;
mod rolling;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

pub use adjacent::require_adjacent;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::host::firewall;
use keelson_machine::kept::{filters_strangers, previous, returned_to};
use keelson_machine::processes::supervisor;
use keelson_machine::{files, host, processes};
use keelson_terminal::{Error, Result, say};
pub use kept::{keep_old, remember};
pub use rolling::{outdated, roll};

/// After `--back`, an `up` is the old version's business, also at the next start of the machine.
/// Returns if it is not.
pub fn hand_over(layout: &Layout, arguments: impl IntoIterator<Item = OsString>) -> Result<()> {
    let Some(keelson) = returned_to(layout).filter(|keelson| !is_this(keelson)) else {
        return Ok(());
    };
    say!("This machine runs the binaries from before its last upgrade, until `keelson upgrade`.\n");
    Err(Error::file(
        "run",
        &keelson,
        Command::new(&keelson).args(arguments).exec(),
    ))
}

fn is_this(binary: &std::path::Path) -> bool {
    std::env::current_exe().ok() == binary.canonicalize().ok()
}

/// What `keelson upgrade` does before it is an `up`.
pub async fn turn(layout: &Layout, back: bool) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    let alone = files::lock(&layout.configuration())?;
    if !back {
        require_adjacent(layout)?;
        return kept::leave(layout);
    }
    adjacent::require_adjacent_previous(layout)?;
    kept::go_back(layout, &cluster)?;
    supervisor::end(layout).await;
    if cluster.drops_strangers() && !filters_strangers(&previous(layout, "keelson")) {
        processes::end_of_kind(layout, &cluster, &host::facts(), "nodeagent", |_| false).await;
        firewall::admit_strangers(&cluster);
    }
    drop(alone);
    hand_over(layout, ["up".into(), "--root".into(), layout.root().into()])
}
