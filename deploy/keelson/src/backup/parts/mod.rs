//! Restores parts of a backup while the cluster runs: the volumes that it has lost, a namespace, a claim, or files.
//!
//! A volume's directory appears only when it is whole, and no pod starts without it. Each step can be repeated, so the same command
//! finishes a restore that was interrupted.

mod claim;
mod images;
mod lost;
mod namespace;
mod options;
mod plan;
mod pushed;
mod target;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use keelson_cli::{Error, Result, output, say};
use keelson_copier::{Job, TOP, UNFINISHED};
use keelson_supervisor::backup::objects::Objects;
use keelson_supervisor::backup::volumes::{Contents, Record, Repository, Rights, copier};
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
        return extract(&objects, record, directory, options).await;
    }
    let mut target = Target::connect(layout, &objects, &source.name, options).await?;
    // The schedule must not delete this backup meanwhile.
    let _alone = workspace::lock(layout)?;
    match (record, &options.namespace) {
        (Some(record), _) => claim::restore(&target, record).await,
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

async fn extract(objects: &Objects<'_>, record: &Record, directory: &Path, options: &Options) -> Result<()> {
    let (snapshot, path) = (options.snapshot_of(record)?, options.path.clone().unwrap_or_default());
    // A tenant's setuid programs and devices must not lie where other users of the machine reach them.
    if directory.metadata().is_ok_and(|found| found.mode() & 0o077 != 0 || found.uid() != 0) {
        return Err(
            Error::new(format!("other users than root can enter {}", directory.display())).hint("name a new directory")
        );
    }
    let name = Path::new(&path).file_name().and_then(|name| name.to_str()).unwrap_or(TOP).to_owned();
    let restored = directory.join(&name);
    let job = Job::Restore { key: record.key.clone(), snapshot, path, name, image: None };
    let mut repository = Repository::new(objects, &record.repository, Rights::Read);
    let is_new: bool = copier::run_here(&record.title(), &job, &mut repository, Some(directory)).await?;
    // It stays if another restore uses it.
    let _ = std::fs::remove_dir(directory.join(UNFINISHED));
    if !is_new {
        return Err(Error::new(format!("{} exists already", restored.display())).hint("name another directory"));
    }
    say!("Restored {}.", restored.display());
    Ok(())
}

/// Reads all data of a backup's volumes, and fails if it is damaged or partial.
pub async fn verify(shelf: &Shelf, contents: &Contents) -> Result<()> {
    let (objects, mut problems) = (Objects::open(shelf)?, contents.flaws());
    for record in &contents.records {
        output::lines([format!("Volume:    {}", record.summary())])?;
        let Ok(copied) = &record.copied else { continue };
        output::lines([format!(
            "           snapshot {:.8} in {}",
            copied.snapshot,
            shelf.location(&record.repository)
        )])?;
        let job = Job::Verify { key: record.key.clone(), snapshot: copied.snapshot.clone() };
        let mut repository = Repository::new(&objects, &record.repository, Rights::Read);
        let verified = copier::run_here::<()>(&record.title(), &job, &mut repository, None).await;
        problems.extend(verified.err().map(|error| format!("{}: {error}", record.title())));
    }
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
        .hint("remove the cause, and take a new backup"))
}
