//! The blobs of the pushed images that this node holds, in the files `SCOPE/DIGEST`.
//!
//! A file gets its name only when it is durable and matches its digest. One that is found damaged
//! later is removed, so that the API server has it copied again.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::StreamExt as _;
use keelson_files::damage::{Failure, examine};
use keelson_files::{Draft, Durable, Volatile};
use keelson_pushed_images::protocol::CHUNK_BYTES;
use keelson_pushed_images::{Blob, Digest, Hasher, Scope, Walk};
use nodeagent_host::machine::readings::Disk;
use nodeagent_host::machine::thresholds::Thresholds;
use nodeagent_host::untrusted::if_found;
use parking_lot::Mutex;
use tokio::io::AsyncSeekExt as _;
use tokio_util::io::ReaderStream;

use crate::pieces::Pieces;

const MAX_BYTES_OF_NAMESPACE: u64 = 20 << 30;
/// These two hold for each scope.
const MAX_FILES: usize = 20_000;
const MAX_UPLOADS: usize = 16;
const PIECE_BYTES: usize = 256 << 10;

pub struct Store {
    directory: PathBuf,
    thresholds: Thresholds,
    scopes: Mutex<HashMap<Scope, Arc<tokio::sync::Mutex<Files>>>>,
}

/// The blobs of one scope. All methods block.
pub struct Files {
    directory: PathBuf,
    thresholds: Thresholds,
    max_bytes: u64,
    /// The one that has waited longest for its next chunk comes first.
    uploads: Vec<Upload>,
    /// When a push or a copy last made progress.
    active: Instant,
}

struct Upload {
    blob: Blob,
    draft: Draft,
    hasher: Hasher,
    written: u64,
}

impl Store {
    pub fn new(directory: PathBuf, thresholds: Thresholds) -> Arc<Store> {
        Arc::new(Store {
            directory,
            thresholds,
            scopes: Mutex::default(),
        })
    }

    /// Runs `work` on another thread, and alone on the files of the scope.
    pub async fn with<T: Send + 'static>(
        &self,
        scope: &Scope,
        work: impl FnOnce(&mut Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let new = || Files {
            directory: self.directory.join(scope.as_str()),
            thresholds: self.thresholds,
            max_bytes: if scope.is_cluster() {
                u64::MAX
            } else {
                MAX_BYTES_OF_NAMESPACE
            },
            uploads: Vec::new(),
            active: Instant::now(),
        };
        let files = self
            .scopes
            .lock()
            .entry(scope.clone())
            .or_insert_with(|| Arc::new(new().into()))
            .clone();
        let mut files = files.lock_owned().await;
        keelson_process::spawn_blocking(move || work(&mut files)).await?
    }

    /// Returns the scopes that have a directory, and forgets the others.
    pub async fn scopes(&self) -> io::Result<Vec<Scope>> {
        let directory = self.directory.clone();
        let found = keelson_process::spawn_blocking(move || entries(&directory)).await??;
        let found = Vec::from_iter(
            found
                .iter()
                .filter_map(|entry| entry.file_name().into_string().ok()?.try_into().ok()),
        );
        self.scopes
            .lock()
            .retain(|scope, files| found.contains(scope) || Arc::strong_count(files) > 1);
        Ok(found)
    }

    /// Reads a blob from an offset. A stream of the whole blob ends with an error if that is
    /// damaged.
    pub async fn open(
        self: Arc<Self>,
        scope: Scope,
        digest: Digest,
        from: u64,
    ) -> io::Result<Pieces> {
        let mut file =
            tokio::fs::File::open(self.directory.join(scope.as_str()).join(digest.hex())).await?;
        file.seek(SeekFrom::Start(from)).await?;
        let mut pieces = ReaderStream::with_capacity(file, PIECE_BYTES);
        if from > 0 {
            return Ok(pieces.boxed());
        }
        Ok(Box::pin(async_stream::stream! {
            let mut hasher = Hasher::default();
            while let Some(Ok(piece)) = pieces.next().await {
                hasher.update(&piece);
                yield Ok(piece);
            }
            if hasher.finish() != digest {
                let removal = self.with(&scope, move |files| files.discard_if_damaged(&digest)).await;
                yield removal.and(Err(io::Error::other("its copy is damaged")));
            }
        }))
    }
}

impl Files {
    /// Returns the blobs that are not here. Fails if they would not fit.
    pub fn missing(&mut self, mut blobs: Vec<Blob>) -> io::Result<Vec<Blob>> {
        blobs.retain(|blob| !self.has(blob));
        let new = blobs
            .iter()
            .filter(|blob| self.uploads.iter().all(|upload| upload.blob != **blob));
        if let Some(bytes) = new.map(|blob| blob.size).reduce(u64::saturating_add) {
            self.require_room(bytes)?;
        }
        self.active = Instant::now();
        Ok(blobs)
    }

    /// Takes what is new of a chunk, and returns the offset of the first byte that is still
    /// missing. So a chunk can be sent twice, two senders can share an upload, and a sender starts
    /// over after a restart of the agent.
    pub fn write(&mut self, blob: &Blob, offset: u64, chunk: &[u8]) -> io::Result<u64> {
        if offset.saturating_add(chunk.len() as u64) > blob.size {
            return Err(io::Error::other(format!(
                "{} is larger than {} bytes",
                blob.digest, blob.size
            )));
        }
        let mut upload = match self.uploads.iter().position(|upload| upload.blob == *blob) {
            Some(index) => self.uploads.remove(index),
            None if self.has(blob) => return Ok(blob.size),
            None => self.begin(blob)?,
        };
        let new = upload
            .written
            .checked_sub(offset)
            .and_then(|known| chunk.get(known as usize..))
            .unwrap_or_default();
        self.require_disk(new.len() as u64)?;
        upload.draft.write_all(new)?;
        upload.hasher.update(new);
        upload.written += new.len() as u64;
        let written = upload.written;
        if written < blob.size {
            self.uploads.push(upload);
        } else if upload.hasher.finish() == blob.digest {
            upload.draft.commit()?;
        } else {
            return Err(io::Error::other(format!(
                "the content of {} does not match that digest",
                blob.digest
            )));
        }
        self.active = Instant::now();
        Ok(written)
    }

    pub fn read_chunk(&self, digest: &Digest, offset: u64) -> io::Result<Vec<u8>> {
        let (mut file, mut chunk) = (File::open(self.path(digest))?, Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(CHUNK_BYTES)
            .read_to_end(&mut chunk)
            .map(|_| chunk)
    }

    /// Walks an image up to the first document that is missing.
    pub fn walk(&self, top: &Blob) -> io::Result<Walk> {
        let mut walk = Walk::new(top).map_err(io::Error::other)?;
        while let Some(document) = walk.wanted()
            && if_found(self.path(&document.digest).metadata())?
                .is_some_and(|file| file.len() == document.size)
        {
            if let Err(why) = walk.read(&fs::read(self.path(&document.digest))?)
                && !self.discard_if_damaged(&document.digest)?
            {
                return Err(io::Error::other(why));
            }
        }
        Ok(walk)
    }

    pub fn has_image(&self, top: &Blob) -> bool {
        self.walk(top)
            .is_ok_and(|walk| walk.blobs.iter().all(|blob| self.has(blob)))
    }

    /// Removes all but the blobs of these images, unless a push or a copy was under way within
    /// `idle`.
    pub fn sweep(&mut self, kept: &[Blob], idle: Duration) -> io::Result<()> {
        if self.active.elapsed() < idle {
            return Ok(());
        }
        self.uploads.clear();
        if kept.is_empty() {
            return Volatile.remove(&self.directory);
        }
        let mut paths = HashSet::new();
        for top in kept {
            paths.extend(
                self.walk(top)?
                    .blobs
                    .iter()
                    .map(|blob| self.path(&blob.digest)),
            );
        }
        let all = entries(&self.directory)?;
        all.iter()
            .map(DirEntry::path)
            .filter(|path| !paths.contains(path))
            .try_for_each(|path| Volatile.remove(&path))
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.directory.join(digest.hex())
    }

    fn has(&self, blob: &Blob) -> bool {
        self.path(&blob.digest)
            .metadata()
            .is_ok_and(|file| file.len() == blob.size)
    }

    fn begin(&mut self, blob: &Blob) -> io::Result<Upload> {
        if self.uploads.len() == MAX_UPLOADS {
            self.uploads.remove(0);
        }
        self.require_room(blob.size)?;
        Durable.create_directory(&self.directory, 0o700)?;
        let draft = Durable
            .draft(&self.path(&blob.digest), 0o600)?
            .without_checksum();
        Ok(Upload {
            blob: blob.clone(),
            draft,
            hasher: Hasher::default(),
            written: 0,
        })
    }

    fn require_room(&self, bytes: u64) -> io::Result<()> {
        let all = entries(&self.directory)?;
        let stored = all
            .iter()
            .map(|entry| entry.metadata().map_or(0, |file| file.len()));
        let announced = self
            .uploads
            .iter()
            .map(|upload| upload.blob.size - upload.written);
        let limit = match stored.chain(announced).fold(bytes, u64::saturating_add) {
            total if total > self.max_bytes => {
                format!("{} GiB for a namespace", self.max_bytes >> 30)
            }
            _ if all.len() >= MAX_FILES => format!("{MAX_FILES} blobs"),
            _ => return self.require_disk(bytes),
        };
        Err(io::Error::other(format!(
            "pushed images would exceed the limit of {limit}; remove some, and wait three minutes"
        )))
    }

    /// Leaves 1 % of the disk above the eviction thresholds, so that a push evicts no pod.
    fn require_disk(&self, bytes: u64) -> io::Result<()> {
        let disk = Disk::read(
            self.directory
                .ancestors()
                .find(|above| above.exists())
                .unwrap_or(&self.directory),
        )?;
        let thresholds = [
            self.thresholds.disk_available,
            self.thresholds.image_disk_available,
        ];
        let threshold = thresholds
            .into_iter()
            .flatten()
            .map(|amount| amount.of(disk.capacity))
            .max();
        let room = disk
            .available
            .saturating_sub(threshold.unwrap_or(0) + disk.capacity / 100);
        if bytes > room {
            return Err(io::Error::other(format!(
                "its disk has room for only {} MiB above the eviction threshold",
                room >> 20
            )));
        }
        Ok(())
    }

    /// Returns whether the blob was damaged.
    fn discard_if_damaged(&self, digest: &Digest) -> io::Result<bool> {
        let compare = || {
            let mut hasher = Hasher::default();
            io::copy(&mut File::open(self.path(digest))?, &mut hasher)?;
            if hasher.finish() == *digest {
                Ok(())
            } else {
                Err(io::Error::from(ErrorKind::InvalidData))
            }
        };
        match examine(compare) {
            Ok(()) => Ok(false),
            Err(Failure::Inconclusive(error)) => Err(error),
            Err(Failure::Damaged(error)) => {
                tracing::warn!(%digest, %error, "removing a damaged blob of a pushed image");
                Durable.remove(&self.path(digest)).map(|()| true)
            }
        }
    }
}

fn entries(directory: &Path) -> io::Result<Vec<DirEntry>> {
    if_found(fs::read_dir(directory))?
        .into_iter()
        .flatten()
        .collect()
}
