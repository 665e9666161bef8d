//! `keelson backup FILE`: one backup, taken by hand.

use keelson_formats::terminal::quoted;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result, output, say};

use super::Options;
use crate::objects::Objects;
use crate::present::Present;
use crate::schedule::record::View;
use crate::shelf::Shelf;
use crate::volumes::{self, Contents, Series};
use crate::{claims, passphrase, take, workspace};

pub const STALE: &str = "it was taken without a quorum, and may lack acknowledged writes";

pub async fn save(layout: &Layout, target: &str, options: &Options) -> Result<()> {
    let schedules = View::cached(layout).record.schedules;
    let (shelf, name) = options.access.shelf_of_file(target, &schedules)?;
    let passphrase = match (
        options.passphrase_file(),
        schedules
            .iter()
            .filter(|it| !it.is_locked)
            .find_map(|it| it.passphrase.clone()),
    ) {
        _ if options.unencrypted => None,
        (Some(file), _) => Some(passphrase::read(&file)?),
        (None, Some(known)) => {
            output::warn("The backup is encrypted with the schedule's passphrase.");
            Some(known)
        }
        (None, None) => Some(passphrase::ask_for_new()?),
    };
    let passphrase = passphrase.as_deref();
    let _alone = (!options.no_volumes)
        .then(|| workspace::lock(layout))
        .transpose()?;
    if shelf.names(name).await?.iter().any(|taken| taken == name) {
        return Err(Error::new(format!("{target} exists already")).hint("name another file"));
    }
    let read_store = async || match options.allow_stale {
        true => Present::even_if_stale(layout).await,
        false => Present::confirmed(layout).await,
    };
    // The volumes come first, so that the store has the claims of all of them.
    let contents = match options.no_volumes {
        true => Contents {
            is_without_volumes: true,
            ..volumes::count_left_out(layout).await
        },
        false => {
            copy_volumes(
                layout,
                &read_store().await?,
                &shelf,
                name,
                passphrase,
                options,
            )
            .await?
        }
    };
    let present = read_store().await?;
    let taken = take::take(layout, &present, passphrase, Some(&contents)).await?;
    shelf.put(name, &taken.file).await?;
    taken.warn_of_missing();
    if let Some(flaw) = taken.flaw {
        return Err(
            Error::new(format!("{target} is saved, and does not verify: {flaw}"))
                .hint("keep your earlier backups, mend the cluster and take another"),
        );
    }
    if present.may_be_stale {
        say!("Warning: {STALE}.");
    }
    claims::note_saved(layout, &shelf, name, &contents).await;
    contents.require_complete(target)?;
    let flag = if passphrase.is_some() {
        " --passphrase-file FILE"
    } else {
        ""
    };
    say!(
        "Saved {target}. It holds the cluster's keys and Secrets. To use it: keelson restore {}{flag}",
        quoted(target)
    );
    Ok(())
}

/// A cluster whose API is down needs a backup most. So if no volume can be copied, the store is
/// saved all the same, and the backup is partial.
async fn copy_volumes(
    layout: &Layout,
    present: &Present,
    shelf: &Shelf,
    name: &str,
    passphrase: Option<&str>,
    options: &Options,
) -> Result<Contents> {
    if !present.has_volumes_or_images().await? {
        return Ok(Contents::default());
    }
    let copied = async {
        if present.may_be_stale {
            return Err(Error::new("without a quorum, no node copies its volumes")
                .hint("--no-volumes leaves them out"));
        }
        let (objects, series) = (
            Objects::open(shelf)?,
            Series::open(layout, "manual", passphrase)?,
        );
        volumes::take(
            layout,
            &objects,
            &series,
            name,
            options.volume_settings(None),
        )
        .await
    };
    Ok(copied.await.unwrap_or_else(|error| Contents {
        failure: Some(error.to_string()),
        ..Contents::default()
    }))
}
