//! One pass of a backup: `rustic_core` makes a snapshot of a list of files, and reads only the
//! files that differ from the parent snapshot.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_volumes::copier::{Size, TOP};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use parking_lot::Mutex;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{
    BackupOptions, OpenStatus, ReadSource, ReadSourceEntry, Repository, RusticResult,
};

use crate::entry::Entry;
use crate::link::Link;
use crate::repository::{failure, size_on_disk};
use crate::untrusted::Handle;
use crate::walk::{Found, unreadable};
use crate::{kernel, record};

const MAX_NAMED_FLAWS: usize = 5;
/// The most bytes that a pass reads from holes and from further hard links. These are read like
/// data but cost a tenant no space, so without a limit one volume could hold up all backups for
/// months.
const MAX_UNALLOCATED_BYTES: u64 = 1 << 40;
/// How long a pass waits for file leases in total, beyond [`PROMPT_RECALL`] for each. An NFS client
/// returns its delegation at once, and a client that is gone loses it within a minute.
const LEASE_TIMEOUT: Duration = Duration::from_secs(60);
const PROMPT_RECALL: Duration = Duration::from_millis(100);
const LEASE_POLL: Duration = Duration::from_millis(2);

pub struct Item {
    pub entry: Entry,
    pub is_settled: bool,
    pub content: Content,
}

pub enum Content {
    Live(Arc<Handle>),
    Range(Arc<File>, Range<u64>),
    /// The parent snapshot has the content already.
    Unchanged,
}

impl From<Found> for Item {
    fn from(
        Found {
            entry,
            handle,
            is_settled,
        }: Found,
    ) -> Item {
        Item {
            entry,
            is_settled,
            content: Content::Live(handle),
        }
    }
}

/// What a pass has stored, and what it could not.
#[derive(Default)]
pub struct Account {
    hasher: RandomState,
    /// The hashes of the settled entries, sorted at the end.
    settled: Vec<u64>,
    /// The hashes of the files whose content could not be read, sorted at the end.
    unread: Vec<u64>,
    files: u64,
    unallocated_bytes: u64,
    /// The time spent on leases that were not given up at once. A pod can hold one on each of its
    /// files.
    lease_delay: Duration,
    pub size: Size,
    pub flaws: Vec<String>,
}

impl Account {
    /// Returns true if the snapshot has the file as it is now.
    pub fn has(&self, entry: &Entry) -> bool {
        let hash = self.hasher.hash_one(entry);
        self.settled.binary_search(&hash).is_ok() && self.unread.binary_search(&hash).is_err()
    }

    fn note(&mut self, flaw: String) {
        match self.flaws.len() {
            ..MAX_NAMED_FLAWS => self.flaws.push(flaw),
            MAX_NAMED_FLAWS => self.flaws.push("more files cannot be read".to_owned()),
            _ => {}
        }
    }
}

pub fn run(
    link: &Arc<Link>,
    repository: Repository<OpenStatus>,
    parent: Option<&SnapshotFile>,
    snapshot: SnapshotFile,
    items: impl Iterator<Item = Result<Item, String>> + Send + 'static,
) -> io::Result<(SnapshotFile, Account)> {
    let mut options = BackupOptions::default().no_scan(true);
    options.parent_opts.force = parent.is_none();
    options
        .parent_opts
        .parents
        .extend(parent.map(|parent| parent.id.to_hex().to_string()));
    // `rustic_core` 0.13 has this flag inverted: it compares inodes only if the flag is set
    // (`Parent::is_parent`).
    options.parent_opts.ignore_inode = true;
    let shared = Shared {
        link: link.clone(),
        account: Arc::default(),
    };
    let (link, for_files) = (link.clone(), shared.clone());
    let entries = items
        .take_while(move |_| link.advance(0).is_ok())
        .filter_map(move |item| for_files.admit(item).map(Ok));
    let source = Source(Mutex::new(Some(Box::new(entries))));
    let repository = repository.to_indexed_ids().map_err(failure)?;
    let snapshot = repository
        .archive(&options, &source, snapshot, &[PathBuf::from("/").join(TOP)])
        .map_err(failure)?;
    shared.link.check()?;
    let mut account = std::mem::take(&mut *shared.account.lock());
    // `rustic_core` leaves out a file at any error, and only logs that.
    let stored = snapshot
        .summary
        .as_ref()
        .map_or(0, |summary| summary.total_files_processed);
    if stored + account.unread.len() as u64 != account.files {
        return Err(io::Error::other(format!(
            "only {stored} of {} files were stored",
            account.files
        )));
    }
    account.settled.sort_unstable();
    account.unread.sort_unstable();
    Ok((snapshot, account))
}

#[derive(Clone)]
struct Shared {
    link: Arc<Link>,
    account: Arc<Mutex<Account>>,
}

impl Shared {
    fn admit(&self, item: Result<Item, String>) -> Option<ReadSourceEntry<Reader>> {
        let item = item.map_err(|flaw| self.account.lock().note(flaw)).ok()?;
        let (path, mut node) = (
            item.entry.path().to_owned(),
            item.entry.node(item.is_settled),
        );
        if path.as_os_str() == TOP {
            // Each backup changes the volume's lineage record, which must not count as a change of
            // its data.
            node.meta
                .extended_attributes
                .retain(|attribute| attribute.name != record::ATTRIBUTE);
            node.meta.ctime = node.meta.mtime;
        }
        let mut account = self.account.lock();
        account.size = account.size.plus(size_on_disk(&node, node.meta.size));
        let hash = account.hasher.hash_one(&item.entry);
        account.settled.extend(item.is_settled.then_some(hash));
        account.files += u64::from(!node.is_dir());
        Some(ReadSourceEntry {
            path,
            node,
            open: Some(Reader {
                item,
                hash,
                shared: self.clone(),
            }),
        })
    }
}

type Entries = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Reader>>> + Send>;

struct Source(Mutex<Option<Entries>>);

impl ReadSource for Source {
    type Open = Reader;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        self.0
            .lock()
            .take()
            .expect("the library lists a source once")
    }
}

/// Reads one file for `rustic_core`. It opens the file at the first read, and stops at the size
/// that the entry has.
struct Reader {
    item: Item,
    hash: u64,
    shared: Shared,
}

/// Adds the file's holes and its share of further hard links to `unallocated_bytes`, and fails
/// above [`MAX_UNALLOCATED_BYTES`].
pub fn charge(unallocated_bytes: &mut u64, handle: &Handle) -> io::Result<()> {
    let found = handle.metadata();
    let total = unallocated_bytes.saturating_add(
        found
            .size()
            .saturating_sub(found.blocks() * 512 / found.nlink().max(1)),
    );
    if total > MAX_UNALLOCATED_BYTES {
        return Err(io::Error::other(
            "the holes and the hard links of the volume stand for more than 1 TiB",
        ));
    }
    *unallocated_bytes = total;
    Ok(())
}

impl Reader {
    /// Opens the file, and waits for a lease on it to be given up. The first attempt asks the
    /// lease's holder for that.
    fn open(&self, handle: &Handle) -> io::Result<File> {
        let (begun, timeout) = (
            Instant::now(),
            LEASE_TIMEOUT.saturating_sub(self.shared.account.lock().lease_delay),
        );
        loop {
            match handle.reader() {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock && begun.elapsed() < timeout =>
                {
                    std::thread::sleep(LEASE_POLL)
                }
                outcome => {
                    self.shared.account.lock().lease_delay +=
                        begun.elapsed().saturating_sub(PROMPT_RECALL);
                    return outcome;
                }
            }
        }
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Content::Live(handle) = &self.item.content {
            charge(&mut self.shared.account.lock().unallocated_bytes, handle)?;
            let file = self.open(handle)?;
            // Without O_NOATIME, reading a volume writes each of its inodes.
            let _ = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_NOATIME));
            kernel::settle(&file)?;
            self.item.content = Content::Range(Arc::new(file), 0..self.item.entry.size);
        }
        let Content::Range(file, rest) = &mut self.item.content else {
            return Err(io::Error::other(
                "the copy that was taken ahead is not in the repository",
            ));
        };
        let most = (rest.end - rest.start).min(buffer.len() as u64) as usize;
        let count = if most == 0 {
            0
        } else {
            file.read_at(&mut buffer[..most], rest.start)?
        };
        rest.start += count as u64;
        self.shared.link.advance(count).map(|()| count)
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.try_read(buffer).map_err(|error| {
            let mut account = self.shared.account.lock();
            account.unread.push(self.hash);
            account.note(unreadable(self.item.entry.path(), &error));
            // The error loses its kind, because the caller would retry some kinds and the file has
            // already been counted as left out.
            io::Error::other(error)
        })
    }
}
