//! Reads all data of a backup's volumes and images.

use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result, output};

use crate::Shelf;
use crate::claims::note_verified;
use crate::objects::Objects;
use crate::volumes::{Contents, Record, Repository, Rights};

/// Reads all data of a backup's volumes, and fails if it is damaged or partial.
pub async fn verify(layout: &Layout, shelf: &Shelf, name: &str, contents: &Contents) -> Result<()> {
    let (objects, mut problems, mut results) =
        (Objects::open(shelf)?, contents.flaws(), Vec::new());
    for record in &contents.records {
        output::lines([format!("Volume:    {}", record.summary())])?;
        let Ok(copied) = &record.copied else { continue };
        output::lines([format!(
            "           snapshot {:.8} in {}",
            copied.snapshot,
            shelf.location(&record.repository)
        )])?;
        let found = find_damage(&objects, record)
            .await
            .unwrap_or_else(|error| vec![error.to_string()]);
        problems.extend(
            found
                .iter()
                .map(|line| format!("{}: {line}", record.title())),
        );
        results.extend(copied.flaws.is_empty().then_some((record, found)));
    }
    note_verified(layout, shelf, name, &results).await;
    for saved in &contents.images {
        output::lines([format!("Image:     {}", saved.summary())])?;
        if saved.flaw.is_none() {
            problems.extend(
                saved
                    .verify(&objects)
                    .await
                    .err()
                    .map(|error| format!("{}: {error}", saved.title())),
            );
        }
    }
    contents.left_out.iter().for_each(output::warn);
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::new("not all volumes can be restored whole from this backup")
        .listing(problems)
        .hint("keep it, since --allow-partial restores all that is whole; remove the cause, and take a new backup"))
}

/// Returns a line for each damaged path, and sees to it that no later backup shares the damage.
async fn find_damage(objects: &Objects<'_>, record: &Record) -> Result<Vec<String>> {
    let mut lines = record.survey(objects, "").await?.damage.lines();
    if !lines.is_empty()
        && let Err(error) = Repository::new(objects, &record.repository, Rights::Read)
            .retire()
            .await
    {
        lines.push(format!(
            "further backups to this location would share the damage: {error}"
        ));
    }
    Ok(lines)
}
