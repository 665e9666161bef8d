//! The flags of `keelson restore` that concern volumes and parts of a backup.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::{Copied, RestoreOptions};
use keelson_volumes::lineage::Lineage;

use crate::volumes::Record;

#[derive(Args)]
#[group(id = "parts")]
#[command(next_help_heading = "Volumes, and parts of a backup")]
#[command(group(ArgGroup::new("part").conflicts_with_all(["trial", "force", "replace", "node_name", "Addresses"])))]
#[command(group(ArgGroup::new("named").args(["namespace", "claim"])))]
pub struct Options {
    /// Only give the running cluster's volumes their data, where that is missing
    #[arg(long, group = "part")]
    pub(super) volumes: bool,

    /// Only create this namespace in the running cluster, with its objects and its data
    #[arg(long, value_name = "NAME", group = "part")]
    pub(super) namespace: Option<String>,

    /// Only create this PersistentVolumeClaim in the running cluster, with its data
    #[arg(long, value_name = "NAMESPACE/NAME", group = "part")]
    pub(super) claim: Option<String>,

    /// Another name for the namespace or the claim
    #[arg(long = "as", value_name = "NAME", requires = "named")]
    pub(super) new_name: Option<String>,

    /// Put the claim in the place of one that exists, and that no pod uses. That one's volume is
    /// kept
    #[arg(long, requires = "claim", conflicts_with_all = ["volumes", "namespace"])]
    pub(super) overwrite: bool,

    /// Put the claim's files into this directory instead. It needs no cluster
    #[arg(long, value_name = "DIR", requires = "claim", conflicts_with_all = ["volumes", "namespace", "new_name", "overwrite", "moves"])]
    pub(super) to: Option<PathBuf>,

    /// With --to: only this file or directory of the volume
    #[arg(long, requires = "to", conflicts_with_all = ["volumes", "namespace", "new_name", "overwrite", "moves"])]
    pub(super) path: Option<String>,

    /// Restore the volumes of one node on another; may be given again
    #[arg(long = "move", value_name = "OLD=NEW", value_parser = pair, conflicts_with = "trial")]
    pub(super) moves: Vec<(String, String)>,

    /// Also restore a volume whose copy lacks files, has damaged ones, or has failed to be of one
    /// instant
    #[arg(long)]
    pub allow_partial: bool,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .map(|(old, new)| (old.to_owned(), new.to_owned()))
        .ok_or("write two nodes, as in worker-1=node-1")
}

impl Options {
    /// Returns the nodes from which `--move` takes volumes.
    pub fn lost_nodes(&self) -> Vec<&str> {
        self.moves.iter().map(|(lost, _)| lost.as_str()).collect()
    }

    pub fn names_a_part(&self) -> bool {
        self.volumes || self.namespace.is_some() || self.claim.is_some()
    }

    /// Returns the options with which a node restores this copy as a volume, which begins a new
    /// lineage.
    pub(super) fn for_copier(&self, record: &Record) -> Result<RestoreOptions> {
        let backed_up = self.copy_in(record)?.lineage();
        // All backups of a hand-made directory have the same lineage, so a branch would pass for a
        // continuation of the later ones.
        let is_hand_made = Record::hand_made_path(&record.volume).is_some();
        let lineage = Some(if is_hand_made {
            Lineage::new(rand::random())
        } else {
            backed_up.branch(rand::random())
        });
        Ok(RestoreOptions {
            lineage,
            skips_damage: self.allow_partial,
            ..RestoreOptions::default()
        })
    }

    /// Fails unless the record has a copy that the user accepts.
    pub(super) fn copy_in<'a>(&self, record: &'a Record) -> Result<&'a Copied> {
        let hint = match &record.copied {
            Ok(copied) if copied.flaws.is_empty() || self.allow_partial => return Ok(copied),
            Ok(_) => "restore it from an earlier backup, or add --allow-partial",
            Err(_) => "restore it from an earlier backup",
        };
        Err(Error::new(format!(
            "the backup has no whole copy of {}",
            record.title()
        ))
        .listing(record.flaws().to_vec())
        .hint(hint))
    }
}
