//! Looks at the files of backups in a directory or a bucket.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Error, Result};
use keelson_volumes::backups::{Fingerprint, Place, Saved};
use keelson_volumes::copier::{Copied, Kind};
use sha2::{Digest, Sha256};

use super::disks;
use crate::Shelf;
use crate::objects::Objects;
use crate::retention::Name;
use crate::volumes::{Repository, Rights};

/// A backup's file is hashed in parts of this size.
const PART_BYTES: u64 = 16 << 20;

pub struct Destination<'a> {
    layout: &'a Layout,
    objects: Objects<'a>,
    /// The nodes of this machine.
    nodes: Vec<String>,
    pub place: Place,
}

/// What a look at the listings of a backup's files has found.
pub enum Finding {
    Present,
    Missing(String),
    Damaged(String),
}

/// Returns the place of a shelf as this server sees it.
pub fn place_of(layout: &Layout, shelf: &Shelf) -> Result<Place> {
    let Shelf::Directory(directory) = shelf else {
        return Ok(Place {
            location: shelf.to_string(),
            server: None,
        });
    };
    Ok(Place {
        location: resolved(directory).display().to_string(),
        server: Some(own_name(layout)?),
    })
}

pub fn own_name(layout: &Layout) -> Result<String> {
    Cluster::demand(layout)?
        .node_names()
        .into_iter()
        .next()
        .ok_or_else(|| Error::new("this machine has no node"))
}

/// Resolves the links in as much of the path as exists, so that all ways to write a directory name
/// one place.
fn resolved(directory: &Path) -> PathBuf {
    let below = |above: &Path| {
        let rest = directory.strip_prefix(above).ok()?;
        Some(
            above
                .canonicalize()
                .ok()?
                .components()
                .chain(rest.components())
                .collect(),
        )
    };
    directory
        .ancestors()
        .find_map(below)
        .unwrap_or_else(|| directory.to_owned())
}

impl<'a> Destination<'a> {
    pub fn open(layout: &'a Layout, shelf: &'a Shelf) -> Result<Destination<'a>> {
        let (objects, nodes) = (Objects::open(shelf)?, Cluster::demand(layout)?.node_names());
        Ok(Destination {
            layout,
            objects,
            nodes,
            place: place_of(layout, shelf)?,
        })
    }

    /// Returns the size of a file, or `None` if it does not exist.
    pub async fn size(&self, name: &str) -> Result<Option<u64>> {
        Ok(self
            .objects
            .list(name)
            .await?
            .into_iter()
            .find(|(path, _)| path == name)
            .map(|(_, size)| size))
    }

    pub async fn sha256(&self, name: &str, size: u64) -> Result<String> {
        let mut hash = Sha256::new();
        for start in (0..size).step_by(PART_BYTES as usize) {
            hash.update(
                self.objects
                    .read(name, Some(start..size.min(start + PART_BYTES)))
                    .await?,
            );
        }
        Ok(hex::encode(hash.finalize()))
    }

    /// Returns the part of a fingerprint that is about the backup's file.
    pub async fn fingerprint(&self, name: &str) -> Fingerprint {
        let Ok(Some(size)) = self.size(name).await else {
            return Fingerprint::default();
        };
        Fingerprint {
            file_bytes: Some(size),
            file_sha256: self.sha256(name, size).await.ok(),
            ..Fingerprint::default()
        }
    }

    /// Describes a volume's copy in the backup `file`, whose own fingerprint is `of_file`.
    pub async fn describe(
        &self,
        (file, of_file): (&str, &Fingerprint),
        volume: &PersistentVolume,
        repository: &str,
        copied: &Copied,
    ) -> Saved {
        let (index_digest, pack_bytes) = self.measure(repository).await.ok().unzip();
        let same_disk_nodes = match &self.objects {
            Objects::Directory(directory) => {
                disks::nodes_sharing(self.layout, &self.nodes, directory, volume)
            }
            Objects::S3(_) => Vec::new(),
        };
        Saved {
            place: Some(self.place.clone()),
            is_scheduled: Name::parse(file).is_some(),
            file: file.to_owned(),
            repository: repository.to_owned(),
            snapshot: copied.snapshot.clone(),
            taken: copied.time,
            seen: Some(Timestamp::now()),
            same_disk_nodes,
            fingerprint: Fingerprint {
                index_digest,
                pack_bytes,
                ..of_file.clone()
            },
            ..Saved::default()
        }
    }

    /// Returns the digest of a repository's index, and the size of all its packs.
    async fn measure(&self, path: &str) -> Result<(String, u64)> {
        let repository = Repository::new(&self.objects, path, Rights::Read);
        // A prune writes its index before it removes packs. In this order, the packs that it has
        // removed never pass for lost ones.
        let pack_bytes = repository
            .list(Kind::Pack)
            .await?
            .iter()
            .map(|(_, size)| size)
            .sum();
        let mut index = Vec::from_iter(
            repository
                .list(Kind::Index)
                .await?
                .into_iter()
                .map(|(id, _)| id),
        );
        index.sort();
        Ok((
            hex::encode(&Sha256::digest(index.concat())[..8]),
            pack_bytes,
        ))
    }

    /// Checks that a backup's files are there, without reading them.
    pub async fn look(&self, saved: &Saved) -> Result<Finding> {
        let Saved {
            file,
            repository,
            fingerprint,
            ..
        } = saved;
        let Some(size) = self.size(file).await? else {
            return Ok(Finding::Missing(format!("{file} is gone")));
        };
        if self
            .size(&format!("{repository}/snapshots/{}", saved.snapshot))
            .await?
            .is_none()
        {
            return Ok(Finding::Missing(format!(
                "its snapshot is gone from {repository}"
            )));
        }
        if fingerprint
            .file_bytes
            .is_some_and(|written| written != size)
        {
            return Ok(Finding::Damaged(format!("the size of {file} has changed")));
        }
        for part in ["config", "index"] {
            if self
                .objects
                .list(&format!("{repository}/{part}"))
                .await?
                .is_empty()
            {
                return Ok(Finding::Missing(format!("{repository}/{part} is gone")));
            }
        }
        let (index_digest, pack_bytes) = self.measure(repository).await?;
        if fingerprint.index_digest == Some(index_digest)
            && fingerprint.pack_bytes > Some(pack_bytes)
        {
            return Ok(Finding::Damaged(format!("data is gone from {repository}")));
        }
        Ok(Finding::Present)
    }
}

impl Finding {
    pub fn apply(&self, saved: &mut Saved) {
        saved.missing = None;
        match self {
            Finding::Present => {}
            Finding::Missing(what) => saved.missing = Some(what.clone()),
            Finding::Damaged(what) => (saved.damage, saved.read_back) = (Some(what.clone()), None),
        }
    }
}
