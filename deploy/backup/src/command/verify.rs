//! `keelson backup verify`: reads all of one backup.

use std::path::Path;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::files::relocate;
use keelson_terminal::{Error, Result, output, say};

use super::save::STALE;
use super::verify_volumes;
use crate::schedule::record::View;
use crate::source::{Access, Source};
use crate::volumes::Contents;
use crate::{claims, verify};

pub async fn verify(
    layout: &Layout,
    location: Option<&str>,
    access: &Access,
    extract: Option<&Path>,
) -> Result<()> {
    if let Some(directory) = extract.filter(|directory| directory.exists()) {
        return Err(
            Error::new(format!("{} exists already", directory.display()))
                .hint("name a new directory"),
        );
    }
    let Some(location) = location else {
        let schedules = View::cached(layout).record.schedules;
        if schedules.is_empty() {
            return Err(Error::new("which backup is to be verified?")
                .hint("type: keelson backup verify LOCATION"));
        }
        for schedule in schedules {
            let none = || {
                let (shelf, server) = (&schedule.shelf, &schedule.state.server);
                Error::new(format!("{shelf} has no scheduled backup on this server"))
                    .hint(format!("verify them on {server}"))
            };
            let name = schedule.taken().await?.pop().ok_or_else(none)?;
            let passphrases = access.passphrases(std::slice::from_ref(&schedule))?;
            check(
                layout,
                &Source {
                    shelf: schedule.shelf,
                    name,
                    passphrases,
                },
                extract,
            )
            .await?;
        }
        return Ok(());
    };
    check(layout, &Source::of_file(layout, location, access)?, extract).await
}

async fn check(layout: &Layout, source: &Source, extract: Option<&Path>) -> Result<()> {
    let (location, Source { shelf, name, .. }) = (source.location(), source);
    let opened = source.open(layout).await;
    if opened.is_err() {
        claims::note_bad_file(layout, shelf, name).await;
    }
    let workspace = opened?;
    let verified = verify::unpacked(&Layout::new(workspace.path()))?;
    output::lines(&verified.lines)?;
    if let Some(directory) = extract {
        files::directory(directory, 0o700)?;
        relocate::copy_contents(&workspace.path(), directory)?;
        output::lines([format!(
            "Extracted: {}, with the cluster's keys; delete it afterwards",
            directory.display()
        )])?;
    }
    let contents = Contents::of_unpacked(&workspace.path())?;
    verify_volumes::verify(layout, shelf, name, &contents).await?;
    let restorable = "it can be restored, if there is no better one";
    if verified.may_be_stale {
        return Err(
            Error::new(format!("{location} is whole, but it may be stale: {STALE}"))
                .hint(restorable),
        );
    }
    if contents.lacks_volumes_unasked() {
        return Err(Error::new(format!(
            "{location} is whole, but it lacks the data of volumes"
        ))
        .hint(restorable));
    }
    if contents.records.is_empty() && verified.has_volumes {
        say!("\n{location} is good, as a backup without the data of volumes.");
    } else {
        say!("\n{location} is good.");
    }
    Ok(())
}
