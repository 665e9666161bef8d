//! What a backup says of all its volumes and images, and of those that it lacks.

use std::path::Path;

use keelson_machine::files;
use keelson_terminal::{Error, Result, output};
use keelson_volumes::copier::Copied;
use serde::{Deserialize, Serialize};

use super::pushed::SavedImage;
use super::record::Record;
use crate::retention::{SavedCopy, Summary, Volume};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Contents {
    pub records: Vec<Record>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<SavedImage>,
    /// Why the data of other volumes is not in the backup, in a sentence for each reason.
    pub left_out: Vec<String>,
    /// The claims that have not opted out and whose volumes cannot be copied at all, as
    /// `namespace/name`, each with the reason. They make the backup partial.
    pub lacking: Vec<(String, String)>,
    /// See [`Summary::claims_without_data`].
    pub claims_without_data: Vec<String>,
    /// See [`Summary::last_copies`]. Only scheduled backups have it.
    pub last_copies: Option<Vec<String>>,
    /// See [`Summary::before_losses`].
    pub before_losses: Vec<String>,
    /// Somebody has chosen `--no-volumes`.
    pub is_without_volumes: bool,
    /// Why no volume at all could be copied.
    pub failure: Option<String>,
    /// The secret of a schedule's series. It takes the place of this server's in the backup, where
    /// restic's users look for it.
    #[serde(skip)]
    pub secret: Option<String>,
}

impl Contents {
    /// The name of the archive's entry that holds the contents.
    pub const FILE: &str = "volumes.json";

    /// Reads the contents from an unpacked backup. A backup of an earlier release has no such file,
    /// and so no volumes.
    pub fn of_unpacked(directory: &Path) -> Result<Contents> {
        let file = directory.join(Self::FILE);
        if !file.exists() {
            return Ok(Contents::default());
        }
        serde_json::from_slice(&files::read(&file)?)
            .map_err(|error| Error::tried("read the backup's list of volumes", error))
    }

    pub fn summary(&self, cluster: String, store: u64) -> Summary {
        let copy = |it: &Copied| SavedCopy {
            snapshot: it.snapshot.clone(),
            lineage: it.lineage(),
            is_whole: it.flaws.is_empty(),
            bytes: it.bytes,
        };
        let volume = |record: &Record| Volume {
            name: record.volume_name().to_owned(),
            claim: record.title(),
            copy: record.copied.as_ref().ok().map(copy),
        };
        Summary {
            cluster,
            store,
            volumes: self.records.iter().map(volume).collect(),
            claims_without_data: self.claims_without_data.clone(),
            last_copies: self.last_copies.clone(),
            before_losses: self.before_losses.clone(),
        }
    }

    /// Returns true if the backup has left volumes out although nobody has chosen that, as release
    /// 0.7.0 did. Its sentences are all that it has stored of that.
    pub fn lacks_volumes_unasked(&self) -> bool {
        let reasons = [
            "without --volumes",
            "with --no-volumes",
            "all volumes",
            "has not provisioned",
        ];
        !self.is_without_volumes
            && self
                .left_out
                .iter()
                .any(|line| reasons.iter().any(|reason| line.contains(reason)))
    }

    pub fn has_data(&self) -> bool {
        !self.records.is_empty() || !self.images.is_empty()
    }

    /// Returns a line for each thing that makes the backup partial.
    pub fn flaws(&self) -> Vec<String> {
        let lines = |record: &Record| {
            Vec::from_iter(
                record
                    .flaws()
                    .iter()
                    .map(|flaw| format!("{}: {flaw}", record.title())),
            )
        };
        let images = self
            .images
            .iter()
            .filter_map(|saved| Some(format!("{}: {}", saved.title(), saved.flaw.as_ref()?)));
        let lacking = self
            .lacking
            .iter()
            .map(|(claim, reason)| format!("{claim}: {reason}"));
        self.records
            .iter()
            .flat_map(lines)
            .chain(lacking)
            .chain(images)
            .chain(self.failure.clone())
            .collect()
    }

    /// Prints what the backup at `location` leaves out, and fails if it is partial.
    pub fn require_complete(&self, location: &str) -> Result<()> {
        self.left_out.iter().for_each(output::warn);
        match self.flaws() {
            none if none.is_empty() => Ok(()),
            flaws => Err(Error::new(format!("{location} is saved, but it is partial"))
                .listing(flaws)
                .hint("remove the cause and take another; the annotation keelson.dev/backup=false leaves a claim out")),
        }
    }
}
