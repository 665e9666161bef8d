//! Restores parts of a backup while the cluster runs: the volumes that it has lost, a namespace, a claim, or files.
//!
//! A volume's directory appears only when it is whole, and no pod starts without it. Each step can be repeated, so the same command
//! finishes a restore that was interrupted.

mod checks;
mod claim;
mod extract;
mod images;
mod lost;
mod namespace;
mod options;
mod plan;
mod pushed;
mod reservation;
mod target;

use keelson_cli::{Error, Result, output};
use keelson_supervisor::backup::objects::Objects;
use keelson_supervisor::backup::volumes::{Contents, Record, Repository, Rights, note_verified};
use keelson_supervisor::backup::{Shelf, workspace};
use keelson_supervisor::cluster::Layout;

use super::source::Source;
use target::Target;

pub use options::Options;

/// `succeeds_server` says that this machine has taken the place of the backup's server, under another name.
pub async fn restore(layout: &Layout, source: &Source, options: &Options, succeeds_server: bool) -> Result<()> {
    let opened = source.open(layout).await?;
    let (backup, contents) = (Layout::new(opened.path()), Contents::of_unpacked(&opened.path())?);
    let objects = Objects::open(&source.shelf)?;
    let record = options.claim.as_ref().map(|claim| find(&contents, claim)).transpose()?;
    if let Some((record, directory)) = record.zip(options.to.as_ref()) {
        return extract::extract(layout, &objects, record, directory, options).await;
    }
    let mut target = Target::connect(layout, &objects, &source.name, options).await?;
    // The schedule must not delete this backup meanwhile.
    let _alone = workspace::lock(layout)?;
    match (record, &options.namespace) {
        (Some(record), _) => claim::restore(&target, &backup, record).await,
        (_, Some(name)) => namespace::restore(&target, &backup, &contents, name).await,
        _ => {
            if succeeds_server {
                target.take_over_from(&backup)?;
            }
            lost::restore(&target, &contents).await
        }
    }
}

fn find<'a>(contents: &'a Contents, claim: &str) -> Result<&'a Record> {
    contents.records.iter().find(|record| record.title() == claim).ok_or_else(|| {
        Error::new(format!("the backup has no data of the claim {claim}"))
            .listing(contents.left_out.clone())
            .hint("`keelson backup verify` lists the claims that a backup has, as NAMESPACE/NAME")
    })
}

/// Reads all data of a backup's volumes, and fails if it is damaged or partial.
pub async fn verify(layout: &Layout, shelf: &Shelf, contents: &Contents) -> Result<()> {
    let (objects, mut problems, mut whole) = (Objects::open(shelf)?, contents.flaws(), Vec::new());
    for record in &contents.records {
        output::lines([format!("Volume:    {}", record.summary())])?;
        let Ok(copied) = &record.copied else { continue };
        output::lines([format!(
            "           snapshot {:.8} in {}",
            copied.snapshot,
            shelf.location(&record.repository)
        )])?;
        let found = find_damage(&objects, record).await.unwrap_or_else(|error| vec![error.to_string()]);
        whole.extend((found.is_empty() && copied.flaws.is_empty()).then_some(record));
        problems.extend(found.iter().map(|line| format!("{}: {line}", record.title())));
    }
    // This machine need not have the cluster.
    let _ = note_verified(layout, &whole).await;
    for saved in &contents.images {
        output::lines([format!("Image:     {}", saved.summary())])?;
        if saved.flaw.is_none() {
            problems.extend(saved.verify(&objects).await.err().map(|error| format!("{}: {error}", saved.title())));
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
        && let Err(error) = Repository::new(objects, &record.repository, Rights::Read).retire().await
    {
        lines.push(format!("further backups to this location would share the damage: {error}"));
    }
    Ok(lines)
}
