//! One file of the history: [`MAGIC`], the blocks of a snapshot, and blocks of changes.
//!
//! A file gets its name only when its snapshot is whole and synced. Blocks of changes are appended
//! without a sync, which would hold up the store on the same disk: whatever a crash tears off is
//! cut away, and recorded again from the store.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

pub use super::block::Start;
use super::block::{self, Draft, Head, Record};
use super::timeline::Summary;
use super::{Action, Keys};

/// Its last byte is the version of the format.
const MAGIC: &[u8; 16] = b"keelson history\x01";
pub(super) const EXTENSION: &str = "history";
/// The name from which a new segment's draft is derived, and the file extension of the drafts that
/// earlier releases have left.
pub(super) const UNFINISHED: &str = "unfinished";

/// Within an `io::Error`: this file is not as it was written.
#[derive(Debug)]
pub struct Damaged(PathBuf);

impl Damaged {
    pub fn is_in(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Damaged>())
    }
}

impl std::fmt::Display for Damaged {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} is damaged", self.0.display())
    }
}

impl std::error::Error for Damaged {}

/// Empty if the disk cannot read them, or the file ends before.
fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error)
            if error.kind() == io::ErrorKind::UnexpectedEof
                || error.raw_os_error() == Some(nix::libc::EIO) =>
        {
            Ok(Vec::new())
        }
        read => read.map(|()| bytes),
    }
}

#[derive(Clone)]
pub(super) struct Block {
    pub head: Head,
    pub body: Body,
}

#[derive(Clone)]
pub(super) enum Body {
    /// Where the index begins.
    Stored(u64),
    Unwritten(Arc<Draft>),
}

/// A file that is replaced or removed stays readable for whoever has it.
#[derive(Clone)]
pub struct Segment {
    pub(super) path: PathBuf,
    pub(super) file: Arc<File>,
    pub(super) bytes: u64,
    pub(super) start: Start,
    /// How many of the blocks are the snapshot's. At least one.
    pub(super) snapshot_blocks: usize,
    pub(super) blocks: Vec<Block>,
    /// The namespaces of which it has nothing, to make room for others.
    pub(super) left_out: BTreeSet<String>,
}

/// A record, and where its value is.
#[derive(Clone)]
pub struct Found {
    pub record: Record,
    pub(super) segment: Arc<Segment>,
    pub(super) block: usize,
    pub(super) offset: usize,
}

impl Found {
    pub fn is_deleted(&self) -> bool {
        self.record.action() == Action::Deleted
    }

    /// It says what was there when a segment began, and not what somebody did.
    pub fn is_from_snapshot(&self) -> bool {
        self.block < self.segment.snapshot_blocks
    }
}

impl Segment {
    /// Reads the heads, up to the first block that is torn or damaged. `is_thorough` also checks
    /// the bodies. None: it has no whole snapshot.
    pub(super) fn open(path: &Path, is_thorough: bool) -> io::Result<Option<Segment>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let length = file.metadata()?.len();
        let read =
            |offset: u64, most: usize| read_at(&file, offset, most.min((length - offset) as usize));
        match read(0, MAGIC.len())? {
            magic if magic == MAGIC => {}
            magic if magic.starts_with(&MAGIC[..MAGIC.len() - 1]) => {
                return Err(io::ErrorKind::Unsupported.into());
            }
            _ => return Ok(None),
        }
        let (mut bytes, mut blocks, mut snapshot) = (MAGIC.len() as u64, Vec::new(), None);
        while let Some((head, head_bytes)) = Head::read(&read(bytes, Head::MAX_BYTES)?) {
            let offset = bytes + head_bytes as u64;
            if offset + head.body_bytes() > length {
                break;
            }
            if is_thorough || head.is_left_out {
                let body = read(offset, head.body_bytes() as usize)?;
                let (index, values) = body
                    .split_at_checked(head.index_bytes as usize)
                    .unwrap_or_default();
                if [index, values].map(crc32fast::hash) != [head.index_sum, head.value_sum] {
                    break;
                }
            }
            blocks.push(Block {
                head,
                body: Body::Stored(offset),
            });
            bytes = offset + head.body_bytes();
            snapshot = snapshot.or(head.start.map(|start| (start, blocks.len())));
        }
        let (path, file) = (path.to_owned(), Arc::new(file));
        let Some((start, snapshot_blocks)) = snapshot else {
            return Ok(None);
        };
        let mut segment = Segment {
            path,
            file,
            bytes,
            start,
            snapshot_blocks,
            blocks,
            left_out: BTreeSet::new(),
        };
        if segment.blocks[0].head.is_left_out {
            block::each_record(segment.index(0)?, |record, _| {
                segment
                    .left_out
                    .insert(String::from_utf8_lossy(&record.key).into_owned());
            })?;
        }
        Ok(Some(segment))
    }

    pub(super) fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new(""))
    }

    pub(super) fn end(&self) -> &Head {
        &self.blocks.last().expect("a segment has a snapshot").head
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            start: self.start,
            through: self.end().through,
            until: self.end().until,
            bytes: self.bytes,
        }
    }

    pub(super) fn changes(&self) -> Range<usize> {
        self.snapshot_blocks..self.blocks.len()
    }

    fn read(&self, offset: u64, length: u32, sum: u32) -> io::Result<Vec<u8>> {
        let bytes = read_at(&self.file, offset, length as usize)?;
        if bytes.len() != length as usize || crc32fast::hash(&bytes) != sum {
            return Err(io::Error::other(Damaged(self.path.clone())));
        }
        Ok(bytes)
    }

    pub(super) fn index(&self, block: usize) -> io::Result<Bytes> {
        match &self.blocks[block] {
            Block {
                head,
                body: Body::Stored(at),
            } => block::decompress(&self.read(*at, head.index_bytes, head.index_sum)?),
            Block {
                body: Body::Unwritten(draft),
                ..
            } => Ok(draft.index.clone().into()),
        }
    }

    /// Empty if their key is lost.
    pub(super) fn values(&self, block: usize, keys: &Keys) -> io::Result<Bytes> {
        match &self.blocks[block] {
            Block {
                head,
                body: Body::Stored(at),
            } => {
                let stored = self.read(
                    at + u64::from(head.index_bytes),
                    head.value_bytes,
                    head.value_sum,
                )?;
                keys.decrypt(&stored)
                    .map_or(Ok(Bytes::new()), |compressed| {
                        block::decompress(&compressed)
                    })
            }
            Block {
                body: Body::Unwritten(draft),
                ..
            } => Ok(draft.values.clone().into()),
        }
    }

    /// The wanted records of these blocks, in their order.
    pub(super) fn scan(
        self: &Arc<Segment>,
        blocks: Range<usize>,
        is_wanted: impl Fn(&Record) -> bool,
        mut each: impl FnMut(Found),
    ) -> io::Result<()> {
        for block in blocks.filter(|block| {
            matches!(
                self.blocks[*block].head,
                Head {
                    records: 1..,
                    is_left_out: false,
                    ..
                }
            )
        }) {
            block::each_record(self.index(block)?, |mut record, offset| {
                if is_wanted(&record) {
                    // One record must not keep its whole index in memory.
                    record.key = Bytes::copy_from_slice(&record.key);
                    record.author = Bytes::copy_from_slice(&record.author);
                    each(Found {
                        record,
                        segment: self.clone(),
                        block,
                        offset,
                    });
                }
            })?;
        }
        Ok(())
    }

    /// Replaces the file by one without the values of some records. None: it has no such value.
    pub(super) fn erase(
        self: &Arc<Segment>,
        keys: &Keys,
        is_erased: impl Fn(&Record) -> bool,
    ) -> io::Result<Option<Segment>> {
        let mut affected = std::collections::HashSet::new();
        let has_value = |record: &Record| record.length > 0 && is_erased(record);
        self.scan(0..self.blocks.len(), has_value, |found| {
            _ = affected.insert(found.block)
        })?;
        if affected.is_empty() {
            return Ok(None);
        }
        let mut copy = NewSegment::create(self.directory(), &BTreeSet::new(), keys)?;
        let mut begins = MAGIC.len() as u64;
        for (number, Block { head, body }) in self.blocks.iter().enumerate() {
            let Body::Stored(offset) = body else {
                return Err(io::Error::other("a block was not written"));
            };
            let ends = offset + head.body_bytes();
            if affected.contains(&number) {
                let (mut draft, values) = (Draft::default(), self.values(number, keys)?);
                draft.head = Head {
                    records: 0,
                    ..*head
                };
                block::each_record(self.index(number)?, |record, at| {
                    let value = values
                        .get(at..at + record.length as usize)
                        .filter(|_| !is_erased(&record));
                    draft.push(record, value.unwrap_or_default());
                })?;
                copy.append(&draft, keys)?;
            } else {
                let mut stored = vec![0; (ends - begins) as usize];
                self.file.read_exact_at(&mut stored, begins)?;
                copy.write(&stored)?;
            }
            begins = ends;
        }
        copy.finish().map(Some)
    }
}

/// A file that is no part of the history yet. It is removed unless it is finished.
pub struct NewSegment {
    file: keelson_files::Draft,
    bytes: u64,
}

impl NewSegment {
    /// For the bytes of a whole file.
    pub fn empty(directory: &Path) -> io::Result<NewSegment> {
        // Its name follows from its content.
        let file = keelson_files::Durable.draft(&directory.join(UNFINISHED), 0o600)?;
        Ok(NewSegment {
            file: file.without_checksum(),
            bytes: 0,
        })
    }

    /// For blocks, which will have nothing of the namespaces that are left out.
    pub fn create(
        directory: &Path,
        left_out: &BTreeSet<String>,
        keys: &Keys,
    ) -> io::Result<NewSegment> {
        let mut segment = NewSegment::empty(directory)?;
        segment.write(MAGIC)?;
        if !left_out.is_empty() {
            let mut names = Draft {
                head: Head {
                    is_left_out: true,
                    ..Head::default()
                },
                ..Draft::default()
            };
            left_out.iter().for_each(|name| {
                names.push(
                    Record {
                        key: name.clone().into(),
                        ..Record::default()
                    },
                    &[],
                )
            });
            segment.append(&names, keys)?;
        }
        Ok(segment)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    pub fn append(&mut self, draft: &Draft, keys: &Keys) -> io::Result<()> {
        self.write(&draft.encode(keys)?.1)
    }

    /// Appends the last block of the snapshot.
    pub fn end_snapshot(&mut self, mut draft: Draft, start: Start, keys: &Keys) -> io::Result<()> {
        draft.head = Head {
            through: start.revision,
            until: start.time,
            start: Some(start),
            ..draft.head
        };
        self.append(&draft, keys)
    }

    /// Gives it its name, in the place of any earlier copy.
    pub(super) fn finish(self) -> io::Result<Segment> {
        let whole =
            Segment::open(self.file.path(), true)?.filter(|segment| segment.bytes == self.bytes);
        let segment =
            whole.ok_or_else(|| io::Error::other(Damaged(self.file.path().to_owned())))?;
        let path = segment.path.with_file_name(format!(
            "{}-{}.{EXTENSION}",
            segment.start.time, segment.start.revision
        ));
        self.file.commit_as(&path)?;
        Ok(Segment { path, ..segment })
    }
}
