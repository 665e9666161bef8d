//! What the backups on a schedule's shelf are. A name does not tell whose backup it is, so each one
//! is opened once, and its [`Summary`] is cached. Nothing is lost with the cache.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_membership::incarnation;
use keelson_terminal::{Result, output};

use super::archive::Index;
use super::passphrase::Passphrases;
use super::retention::{Backup, Name, Summary};
use super::shelf::Shelf;
use super::volumes::Contents;
use super::{verify, workspace};

pub struct Catalog<'a> {
    layout: &'a Layout,
    shelf: &'a Shelf,
    file: PathBuf,
    /// The summaries by location, with `None` for a backup that could not be opened.
    known: BTreeMap<String, Option<Summary>>,
}

/// Reads the summary of an unpacked backup of any release.
pub fn summary_of(directory: &Path) -> Result<Summary> {
    verify::require_plain_files(directory)?;
    let store = Index::of_unpacked(directory)?.map_or(0, |index| index.store);
    Ok(Contents::of_unpacked(directory)?
        .summary(incarnation::cluster_id(&Layout::new(directory))?, store))
}

impl<'a> Catalog<'a> {
    /// Loads the catalog of the schedule with this name.
    pub fn load(layout: &'a Layout, shelf: &'a Shelf, schedule: &str) -> Catalog<'a> {
        let file = workspace::state(layout).join(format!("catalog-{schedule}.json"));
        Catalog {
            layout,
            shelf,
            known: files::json(&file).unwrap_or_default(),
            file,
        }
    }

    /// Opens those of these backups that are new, and forgets all others. One of those that have
    /// failed is tried again.
    pub async fn refresh(&mut self, names: &[String], passphrases: &Passphrases) {
        let mut earlier = std::mem::take(&mut self.known);
        let failed = earlier
            .iter()
            .filter(|(_, summary)| summary.is_none())
            .map(|(location, _)| location.clone());
        if let Some(location) = rand::seq::IteratorRandom::choose(failed, &mut rand::rng()) {
            earlier.remove(&location);
        }
        for name in names {
            let location = self.shelf.location(name);
            let summary = match earlier.remove(&location) {
                Some(summary) => summary,
                None => {
                    let opened = verify::open(self.layout, self.shelf, name, passphrases).await;
                    opened
                        .and_then(|workspace| summary_of(&workspace.path()))
                        .ok()
                }
            };
            self.known.insert(location, summary);
        }
    }

    /// Adds a backup that was just stored, and saves the cache.
    pub fn add(&mut self, name: &str, summary: Summary) {
        self.known.insert(self.shelf.location(name), Some(summary));
        if let Err(error) = files::write(
            &self.file,
            serde_json::json!(self.known).to_string().as_bytes(),
            0o600,
        ) {
            output::warn(format_args!(
                "Warning: the next backup has to open all earlier ones again: {error}"
            ));
        }
    }

    pub fn summary(&self, name: &str) -> Option<&Summary> {
        self.known.get(&self.shelf.location(name))?.as_ref()
    }

    pub fn is_unreadable(&self, name: &str) -> bool {
        matches!(self.known.get(&self.shelf.location(name)), Some(None))
    }

    /// Returns those of these backups that have been opened.
    pub fn backups(&self, names: &[String]) -> Vec<Backup> {
        let backup = |file: &String| {
            Some(Backup {
                file: file.clone(),
                name: Name::parse(file)?,
                summary: self.summary(file)?.clone(),
            })
        };
        names.iter().filter_map(backup).collect()
    }
}
