//! `keelson backup list`: the backups in a directory or a bucket, for somebody who has nothing
//! else.

use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result, output};

use crate::objects::Objects;
use crate::passphrase::Passphrases;
use crate::schedule::record::View;
use crate::source::Access;
use crate::{Index, Shelf, archive, catalog, verify};

/// Fails if a backup cannot be opened, after it has listed the others.
pub async fn list(layout: &Layout, location: Option<&str>, access: &Access) -> Result<()> {
    let schedules = View::cached(layout).record.schedules;
    let shelf = match (location, &schedules[..]) {
        (Some(location), _) => access.shelf(location, &schedules)?,
        (None, [only]) => only.shelf.clone(),
        (None, _) => {
            return Err(Error::new("which backups are to be listed?")
                .hint("type: keelson backup list LOCATION"));
        }
    };
    let passphrases = access.passphrases(&schedules)?;
    let (objects, mut rows, mut failures) = (Objects::open(&shelf)?, Vec::new(), Vec::new());
    for name in shelf.names("").await? {
        if matches!(&shelf, Shelf::Directory(directory) if !directory.join(&name).is_file()) {
            continue;
        }
        // Other files may be large, and are not downloaded.
        let beginning = objects.read(&name, Some(0..64)).await;
        if name.ends_with(".backup")
            || beginning.map_or(true, |bytes| archive::may_begin_with(&bytes))
        {
            match row(layout, &shelf, &name, &passphrases).await {
                Ok(row) => rows.push(row),
                Err(error) => failures.push(format!("{name}: {error}")),
            }
        }
    }
    if rows.is_empty() && failures.is_empty() {
        return Err(Error::new(format!("{shelf} has no backups"))
            .hint("name the directory or the prefix that has their files"));
    }
    rows.sort();
    output::lines(output::table(
        ["TAKEN", "CLUSTER", "VOLUMES COPIED", "NAME"],
        rows.into_iter(),
    ))?;
    match failures.len() {
        0 => Ok(()),
        count => Err(
            Error::new(format!("{count} file(s) cannot be opened as backups")).listing(failures),
        ),
    }
}

async fn row(
    layout: &Layout,
    shelf: &Shelf,
    name: &str,
    passphrases: &Passphrases,
) -> Result<[String; 4]> {
    let opened = verify::open(layout, shelf, name, passphrases).await?;
    let summary = catalog::summary_of(&opened.path())?;
    let time = Index::of_unpacked(&opened.path())?
        .map_or("-".to_owned(), |index| format!("{:.0}", index.time));
    let whole = summary
        .volumes
        .iter()
        .flat_map(|volume| &volume.copy)
        .filter(|copy| copy.is_whole)
        .count();
    Ok([
        time,
        format!("{:.8}", summary.cluster),
        format!("{whole} of {}", summary.volumes.len()),
        name.to_owned(),
    ])
}
