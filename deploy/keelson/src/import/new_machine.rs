//! The end of an import to a new machine. Its cluster stays stopped until the user has stopped the
//! old one and copied the volumes: a cordon would not keep DaemonSets and pinned pods from running
//! in both.

use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{Layout, Mark};
use keelson_machine::files;
use keelson_terminal::{Error, Result, output, say};

use super::directories::{self, Volume};
use super::machine;
use super::record::{Phase, Record};
use crate::{down, up};

/// Returns the command that copies a volume from the old machine at `address`.
fn command((address, volume): &(String, Volume)) -> String {
    let host = if address.contains(':') {
        format!("[{address}]")
    } else {
        address.clone()
    };
    let from = format!("root@{host}:{}/", volume.old.display());
    format!(
        "    rsync -aHAXS --numeric-ids {} {}",
        quoted(from),
        quoted(volume.new.display())
    )
}

/// Stops the store, which has all objects now, and says how the data follows.
pub async fn await_data(layout: &Layout, record: &Record) -> Result<()> {
    down::stop(layout, 0).await?;
    files::directory(&directories::folder(layout, &record.node), 0o700)?;
    say!(
        "\nThe objects are here, and nothing runs yet. Stop the old cluster's pods, and then type here:\n"
    );
    output::lines(record.transfers.iter().map(command))?;
    say!("    sudo keelson import --confirm\n");
    Ok(())
}

pub async fn start(layout: &Layout, mut record: Record) -> Result<()> {
    if record.phase != Phase::Running {
        return Err(
            Error::new("the import is not finished").hint("type that `keelson import` again")
        );
    }
    let missing = Vec::from_iter(
        record
            .transfers
            .iter()
            .filter(|(_, volume)| !volume.new.is_dir())
            .map(command),
    );
    if !missing.is_empty() {
        return Err(Error::new(format!(
            "the data of {} volume(s) is not here",
            missing.len()
        ))
        .listing(missing)
        .hint("type these commands; or to begin with an empty volume, create its directory"));
    }
    // rsync syncs nothing, and the old machine may be wiped next.
    directories::sync_disk(&directories::folder(layout, &record.node))?;
    Mark::Importing.clear(layout)?;
    up::up(layout, machine::up_options(layout, &record)?).await?;
    record.enter(layout, Phase::Confirmed)
}
