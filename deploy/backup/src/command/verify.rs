//! `keelson backup verify`: reads all of one backup.

use std::path::Path;

use keelson_cli::{Error, Result, output, say};
use keelson_supervisor::cluster::Layout;
use keelson_supervisor::files::{self, relocate};

use super::save::STALE;
use crate::archive::Unopened;
use crate::retention::Name;
use crate::schedule::record::View;
use crate::source::{Access, Source};
use crate::volumes::{self, Contents};
use crate::{claims, verify};

pub async fn verify(layout: &Layout, location: Option<&str>, access: &Access, extract: Option<&Path>) -> Result<()> {
    if let Some(directory) = extract.filter(|directory| directory.exists()) {
        return Err(Error::new(format!("{} exists already", directory.display())).hint("name a new directory"));
    }
    let Some(location) = location else {
        let schedules = View::cached(layout).record.schedules;
        if schedules.is_empty() {
            return Err(Error::new("which backup is to be verified?").hint("type: keelson backup verify LOCATION"));
        }
        for schedule in schedules {
            let none = || Error::new(format!("{} has no scheduled backup on this server", schedule.shelf));
            let name = schedule.taken().await?.pop().ok_or_else(none)?;
            let passphrases = access.passphrases(std::slice::from_ref(&schedule))?;
            check(layout, &Source { shelf: schedule.shelf, name, passphrases }, extract).await?;
        }
        return Ok(());
    };
    check(layout, &Source::of_file(layout, location, access)?, extract).await
}

/// Returns true if the source is the newest backup of a schedule, and has that schedule's passphrase.
fn has_right_passphrase(layout: &Layout, source: &Source) -> bool {
    View::cached(layout).record.schedules.iter().any(|schedule| {
        let is_newest = schedule.state.last_good.is_some_and(|time| source.name.contains(&Name::stamp(time)));
        is_newest && source.passphrases.candidates().any(|tried| Some(tried) == schedule.passphrase.as_ref())
    })
}

async fn check(layout: &Layout, source: &Source, extract: Option<&Path>) -> Result<()> {
    let (location, Source { shelf, name, passphrases }) = (source.location(), source);
    let workspace = match verify::try_to_open(layout, shelf, name, passphrases).await {
        Ok(workspace) => workspace,
        Err(unopened) => {
            let is_bad = match unopened {
                Unopened::Bad(_) => true,
                Unopened::Locked(_) => has_right_passphrase(layout, source),
                Unopened::Unknown(_) => false,
            };
            let error = unopened.into_error();
            if is_bad {
                claims::note_bad_file(layout, shelf, name, &error).await;
            }
            return Err(error);
        }
    };
    let verified = verify::unpacked(&Layout::new(workspace.path()))?;
    output::lines(&verified.lines)?;
    if let Some(directory) = extract {
        files::directory(directory, 0o700)?;
        relocate::copy_contents(&workspace.path(), directory)?;
        output::lines([format!("Extracted: {}, with the cluster's keys; delete it afterwards", directory.display())])?;
    }
    let contents = Contents::of_unpacked(&workspace.path())?;
    volumes::verify(layout, shelf, name, &contents).await?;
    let restorable = "it can be restored, if there is no better one";
    if verified.may_be_stale {
        return Err(Error::new(format!("{location} is whole, but it may be stale: {STALE}")).hint(restorable));
    }
    if contents.lacks_volumes_unasked() {
        return Err(Error::new(format!("{location} is whole, but it lacks the data of volumes")).hint(restorable));
    }
    if contents.records.is_empty() && verified.has_volumes {
        say!("\n{location} is good, as a backup without the data of volumes.");
    } else {
        say!("\n{location} is good.");
    }
    Ok(())
}
