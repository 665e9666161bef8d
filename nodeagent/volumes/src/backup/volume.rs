//! The state of one volume during its backup, including its newest snapshot.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use keelson_files::Durable;
use keelson_volumes::copier::{Consistency, Copied, Source, TOP};
use keelson_volumes::lineage::Lineage;
use keelson_volumes::storage::sized::Mode;
use rustic_core::repofile::{SnapshotFile, SnapshotId};

use super::pass::{self, Account, Content, Item};
use super::provenance::Provenance;
use crate::entry;
use crate::hand_made::Location;
use crate::kernel::yielding;
use crate::link::Link;
use crate::record::boot_of;
use crate::repository::{Backend, failure};
use crate::sized::Images;
use crate::sized::mirror::Mirror;
use crate::untrusted::Handle;
use crate::walk::{Found, Walk, unreadable};

/// A logger that notices when the parent snapshot lacks data, because `rustic_core` only logs that.
struct DamagedParent(AtomicBool);

static DAMAGED_PARENT: DamagedParent = DamagedParent(AtomicBool::new(false));

impl log::Log for DamagedParent {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target() == "rustic_core::archiver::parent"
    }

    fn log(&self, record: &log::Record<'_>) {
        self.0
            .fetch_or(self.enabled(record.metadata()), Ordering::Relaxed);
    }

    fn flush(&self) {}
}

/// Whose directory a volume is.
enum Origin {
    /// Keelson has provisioned the volume, and this directory has the copy's record.
    Provisioned(PathBuf),
    /// The directory is the user's, and gets no record. It is read through this handle, whatever
    /// becomes of its path.
    HandMade(Handle),
}

pub struct Volume<'a> {
    link: &'a Arc<Link>,
    images: &'a Images,
    source: &'a Source,
    /// The directory that is read: the volume's own, or that of a mirror.
    directory: PathBuf,
    origin: Origin,
    provenance: Provenance,
    backend: Arc<Backend>,
    /// The snapshot of the last pass. Before the first pass, it is that of the last backup since
    /// this boot.
    newest: Option<SnapshotFile>,
    /// True if the last pass has found no difference from its parent snapshot.
    is_as_before: bool,
    added_bytes: u64,
    pub account: Account,
}

/// Returns the snapshots of a repository, the newest last.
fn readable_snapshots(backend: &Arc<Backend>, source: &Source) -> io::Result<Vec<SnapshotFile>> {
    let repository = backend.open(&source.key)?;
    let read = |id| {
        Some(SnapshotFile {
            id,
            ..repository.get_file(&id).ok()?
        })
    };
    let mut snapshots = Vec::from_iter(
        repository
            .list::<SnapshotId>()
            .map_err(failure)?
            .filter_map(read),
    );
    snapshots.sort_by_key(|snapshot| snapshot.time.timestamp());
    Ok(snapshots)
}

/// Returns the directory of a hand-made volume, with its lineage.
fn open_hand_made(images: &Images, path: &str) -> io::Result<(Handle, Lineage)> {
    // A pause sets the changed files aside in the folder, which a node without provisioned volumes
    // lacks.
    Durable.create_directory(&images.pool.folder, 0o700)?;
    let location = Location::find(path, &images.pool.folder)?;
    let lineage = location.lineage();
    location
        .directory
        .zip(lineage)
        .ok_or_else(|| io::Error::other(format!("the path {path:.300} does not exist")))
}

/// Advances the record of a provisioned copy, and returns the lineage of its next backup. The
/// record comes first, so that no backup is ahead of its source.
fn record_next_backup(
    images: &Images,
    copy: &Path,
    earlier: &[SnapshotFile],
) -> io::Result<Lineage> {
    let lineages = Vec::from_iter(
        earlier
            .iter()
            .map(|snapshot| Provenance::of(snapshot).lineage),
    );
    let is_image = copy.parent() != Some(&images.pool.folder);
    let next = |found: Option<&Lineage>| {
        Lineage::of_next_backup(found, &lineages, is_image, rand::random())
    };
    let lineage = images
        .change_record(&File::open(copy)?, |found| Some(next(found)))?
        .unwrap_or_else(|| next(None));
    if !is_image {
        // The record has changed the directory's ctime. Unless that has settled, idle pods would be
        // paused.
        std::thread::sleep(entry::TICK.unsigned_abs());
    }
    Ok(lineage)
}

impl<'a> Volume<'a> {
    pub fn open(
        link: &'a Arc<Link>,
        images: &'a Images,
        repository: usize,
        source: &'a Source,
    ) -> io::Result<Volume<'a>> {
        if log::set_logger(&DAMAGED_PARENT).is_ok() {
            log::set_max_level(log::LevelFilter::Warn);
        }
        let hand_made = source
            .path
            .as_ref()
            .map(|path| open_hand_made(images, path))
            .transpose()?;
        let directory = match &hand_made {
            Some((handle, _)) => handle.path(),
            None => images.content(&source.name)?,
        };
        let boot = boot_of(&directory)
            .map_err(|error| io::Error::other(unreadable(&directory, &error)))?;
        let backend = Backend::new(link, repository);
        let earlier = yielding(|| readable_snapshots(&backend, source))?;
        let (origin, lineage) = match hand_made {
            Some((handle, lineage)) => (Origin::HandMade(handle), lineage),
            None => {
                let copy = images
                    .copy_directory(&source.name)?
                    .ok_or(io::ErrorKind::NotFound)?;
                let lineage = record_next_backup(images, &copy, &earlier)?;
                (Origin::Provisioned(copy), lineage)
            }
        };
        // A snapshot of another boot is no parent. All files are then read, but data that the
        // repository has is not sent again.
        let newest = earlier
            .into_iter()
            .rfind(|snapshot| Provenance::of(snapshot).boot == boot);
        Ok(Volume {
            link,
            images,
            source,
            directory,
            origin,
            provenance: Provenance { lineage, boot },
            backend,
            newest,
            is_as_before: false,
            added_bytes: 0,
            account: Account::default(),
        })
    }

    pub fn walk(&self) -> io::Result<Walk> {
        Walk::new(&self.directory)
    }

    /// Returns the volume's name if it is an image, and `None` if it is a plain directory in
    /// `folder` or a hand-made one.
    pub fn name_of_image(&self, folder: &Path) -> Option<&str> {
        (self.source.path.is_none() && self.directory.parent() != Some(folder))
            .then_some(&self.source.name)
    }

    /// Copies the volume while it may change.
    pub fn copy_live(&mut self) -> io::Result<()> {
        self.copy_tree(Timestamp::now(), Item::from)
    }

    /// Copies a mirror that has equalled the volume at this time.
    pub fn copy_mirror(&mut self, time: Timestamp, mirror: Mirror) -> io::Result<()> {
        let mount = (mirror.mode == Mode::Filesystem)
            .then(|| mirror.mount())
            .transpose()?;
        if let Some(mount) = &mount {
            self.directory = mount.path().join(TOP);
        }
        let (length, blocks) = (
            mirror.copy.metadata()?.len(),
            mount.is_none().then(|| Arc::new(mirror.copy)),
        );
        self.copy_tree(
            time,
            move |Found {
                      mut entry, handle, ..
                  }| {
                let is_settled = entry.changed() < time && entry.is_settled(time);
                let Some(blocks) = blocks.clone().filter(|_| handle.metadata().is_file()) else {
                    return Item {
                        entry,
                        is_settled,
                        content: Content::Live(handle),
                    };
                };
                entry.size = length;
                Item {
                    entry,
                    is_settled,
                    content: Content::Range(blocks, 0..length),
                }
            },
        )
    }

    fn copy_tree(
        &mut self,
        time: Timestamp,
        item: impl Fn(Found) -> Item + Clone + Send + 'static,
    ) -> io::Result<()> {
        let items = |walk: Walk| {
            let item = item.clone();
            walk.map(move |found| found.map(&item))
        };
        self.copy(time, items(self.walk()?))?;
        // `rustic_core` does not store a directory that equals the parent's, even if the repository
        // has lost the parent's copy.
        if DAMAGED_PARENT.0.swap(false, Ordering::Relaxed) {
            self.newest = None;
            self.copy(time, items(self.walk()?))?;
        }
        Ok(())
    }

    pub fn copy(
        &mut self,
        time: Timestamp,
        items: impl Iterator<Item = Result<Item, String>> + Send + 'static,
    ) -> io::Result<()> {
        let mut snapshot = SnapshotFile {
            time: time.to_zoned(TimeZone::UTC),
            hostname: "keelson".into(),
            ..Default::default()
        };
        snapshot.description = Some(serde_json::to_string(&self.provenance)?);
        snapshot.tags.add(self.source.tag.clone());
        let (repository, parent) = (self.backend.open(&self.source.key)?, self.newest.take());
        (snapshot, self.account) =
            yielding(|| pass::run(self.link, repository, parent.as_ref(), snapshot, items))?;
        self.is_as_before = parent.is_some_and(|parent| parent.tree == snapshot.tree)
            && self.account.flaws.is_empty();
        self.added_bytes += snapshot
            .summary
            .as_ref()
            .map_or(0, |summary| summary.data_added_packed);
        self.newest = Some(snapshot);
        Ok(())
    }

    /// Returns true if no volume has changed since its last pass. The snapshots are then of one
    /// point in time, between the two walks.
    pub fn are_unchanged(volumes: &[Volume<'_>]) -> io::Result<bool> {
        if volumes.iter().all(|volume| volume.is_as_before) {
            return Ok(true);
        }
        for volume in volumes {
            for found in volume.walk()? {
                volume.link.advance(0)?;
                if !found.is_ok_and(|found| volume.account.has(&found.entry)) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the lineage of the finished copy. Fails if the directory has gone meanwhile.
    fn final_lineage(&self) -> io::Result<Option<Lineage>> {
        let copy = match &self.origin {
            Origin::Provisioned(copy) => copy,
            Origin::HandMade(handle) if handle.path().metadata()?.nlink() == 0 => {
                return Err(io::Error::other(
                    "its directory was deleted during the copy",
                ));
            }
            Origin::HandMade(_) => return Ok(Some(self.provenance.lineage.clone())),
        };
        // A move empties the copy that it has given up, and the walk takes that for deletions by a
        // pod.
        if !copy.try_exists()? {
            return Err(io::Error::other("it has left its node during the copy"));
        }
        // A standby that was updated during the copy may lack writes of this backup, and must not
        // pass for its continuation.
        let directory = File::open(copy)?;
        let step = || {
            self.images
                .change_record(&directory, |found| found.map(Lineage::next_step))
        };
        let recorded = step()?;
        // Nor must the backup pass for the copy, which pods go on writing to.
        step()?;
        Ok(recorded)
    }

    pub fn publish(self, consistency: Consistency, flaws: &[String]) -> io::Result<Copied> {
        let recorded = self.final_lineage()?;
        let snapshot = self.newest.expect("a pass has run");
        self.backend.publish(&snapshot.id)?;
        let summary = snapshot.summary.unwrap_or_default();
        Ok(Copied {
            snapshot: snapshot.id.to_hex().to_string(),
            time: snapshot.time.timestamp(),
            consistency,
            files: summary.total_files_processed,
            bytes: summary.total_bytes_processed,
            added_bytes: self.added_bytes,
            flaws: [flaws, &self.account.flaws].concat(),
            size: Some(self.account.size),
            lineage: recorded,
        })
    }
}
