//! Taking the journal up again: which frames count, and what is damage rather than a write that
//! nobody was told of.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use keelson_files::damage::{AsEvidence as _, Evidence, Failure, examine};
use keelson_grpc::raft::JournalFrame;
use parking_lot::RwLock;
use prost::Message as _;

use super::files::{Directory, File, Files};
use super::frame::{
    self, ALIGNMENT, FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentStart,
    ValidFrame,
};
use super::index::{Index, Segment};
use super::mark::{self, Mark};
use super::{Head, Journal, Reader, SPARE, SUFFIX, segment_name};
use crate::disk::{Error, Result};

/// The journal's state as rebuilt from the frames that were read so far.
#[derive(Default)]
struct Replayed {
    head: Head,
    index: Index,
    next_sequence: u64,
}

impl Replayed {
    /// Decodes the frame at `offset`, and applies it to the head and the index.
    fn apply(
        &mut self,
        segment: &Arc<Segment>,
        bytes: &Bytes,
        offset: usize,
        found: ValidFrame,
    ) -> Result<()> {
        let frame = JournalFrame::decode(
            bytes.slice(offset + FRAME_HEADER_BYTES..offset + FRAME_HEADER_BYTES + found.length),
        )?;
        self.head.apply(&frame);
        self.index
            .apply(&frame, segment, offset as u64, found.size());
        self.next_sequence = found.sequence + 1;
        Ok(())
    }

    /// Replays the frames of one segment, and returns the offset at which they end.
    fn replay_frames(
        &mut self,
        path: &Path,
        segment: &Arc<Segment>,
        bytes: &Bytes,
        is_last: bool,
    ) -> Result<usize> {
        let damaged = |what| {
            Err(Error::Damaged {
                path: path.join(&segment.name),
                what,
            })
        };
        let mut offset = SEGMENT_HEADER_BYTES;
        while let Some(found) = bytes
            .get(offset..)
            .and_then(|rest| frame::parse(rest, segment.salt))
        {
            if found.sequence != self.next_sequence {
                return damaged("a frame is out of its sequence");
            }
            self.apply(segment, bytes, offset, found)?;
            offset += found.size();
        }
        // Only one frame is written at a time. An intact frame after a broken one proves that the
        // broken one was acknowledged.
        if is_last
            && whole_frames(bytes, offset, segment.salt)
                .any(|(_, found)| found.sequence > self.next_sequence)
        {
            return damaged("a frame before the last one is broken");
        }
        Ok(offset)
    }
}

/// Finds every frame from `start` on that passes its checksum, and yields it with its offset.
fn whole_frames(
    bytes: &[u8],
    start: usize,
    salt: u32,
) -> impl Iterator<Item = (usize, ValidFrame)> {
    (start..bytes.len())
        .step_by(ALIGNMENT)
        .filter_map(move |at| Some((at, frame::parse(&bytes[at..], salt)?)))
}

/// Opens a journal file and reads all of it.
fn read(path: &Path, files: &dyn Files, name: &str) -> Result<(Arc<dyn File>, Bytes)> {
    let failed = |source| Error::File {
        what: "read",
        path: path.join(name),
        source,
    };
    let file = files.open(name).map_err(failed)?;
    let mut bytes = vec![0; usize::try_from(file.length().map_err(failed)?).unwrap_or(usize::MAX)];
    file.read_at(&mut bytes, 0).map_err(failed)?;
    Ok((file, bytes.into()))
}

/// Keeps only the names of segment files, and sorts them oldest first.
fn segment_names(mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| name.ends_with(SUFFIX));
    names.sort_unstable();
    names
}

/// The result of replaying segments whose sequence numbers follow each other without a gap.
#[derive(Default)]
struct Chain {
    content: Replayed,
    /// The last file, and where its frames end.
    active: Option<(Arc<Segment>, u64)>,
    /// True if the last file has no valid frame.
    ends_unwritten: bool,
}

impl Chain {
    /// Replays the segment `name`, whose first frame must have the sequence number `first`, and
    /// adds it to the chain.
    fn replay_file(
        &mut self,
        path: &Path,
        files: &dyn Files,
        name: &str,
        first: u64,
        is_last: bool,
    ) -> Result<()> {
        let (file, bytes) = read(path, files, name)?;
        let header = match SegmentHeader::parse(&bytes) {
            SegmentStart::Header(header) if header.first_sequence == first => header,
            // The power failed right after the file got its name, so its first frame was never
            // acknowledged.
            SegmentStart::Unwritten | SegmentStart::Header(_) if is_last => {
                self.ends_unwritten = true;
                return Ok(());
            }
            _ => {
                return Err(Error::Damaged {
                    path: path.join(name),
                    what: "a file's header is broken",
                });
            }
        };
        self.content.next_sequence = first;
        let segment = Arc::new(Segment {
            name: name.to_owned(),
            file,
            salt: header.salt,
            size: bytes.len() as u64,
        });
        let end = self
            .content
            .replay_frames(path, &segment, &bytes, is_last)?;
        // A file whose first frame is torn cannot be continued, because only a file's first write
        // repeats the head.
        self.ends_unwritten = is_last && end == SEGMENT_HEADER_BYTES;
        if !self.ends_unwritten {
            self.content.index.segments.push_back(segment.clone());
            self.active = is_last.then_some((segment, end as u64));
        }
        Ok(())
    }

    /// Replays `names` and returns the last unbroken chain, the number of files before it, and the
    /// gap or damage that precedes it.
    fn last(
        path: &Path,
        files: &dyn Files,
        names: &[String],
    ) -> Result<(Self, usize, Option<Error>)> {
        let (mut chain, mut start, mut cause) = (Self::default(), 0, None);
        for (at, name) in names.iter().enumerate() {
            let misnamed = || Error::Damaged {
                path: path.join(name),
                what: "its name is not a sequence number",
            };
            let first = first_sequence(name).ok_or_else(misnamed)?;
            if at > start && first != chain.content.next_sequence {
                let gap = Error::Damaged {
                    path: path.join(&names[at - 1]),
                    what: "frames are missing before the next file",
                };
                // Files whose sequence numbers overlap belong to two different journals.
                if first < chain.content.next_sequence {
                    return Err(gap);
                }
                (chain, start, cause) = (Self::default(), at, Some(gap));
            }
            match chain.replay_file(path, files, name, first, at + 1 == names.len()) {
                Err(error) if error.evidence() == Evidence::WrongBytes => {
                    (chain, start, cause) = (Self::default(), at + 1, Some(error));
                }
                taken => taken?,
            }
        }
        Ok((chain, start, cause))
    }
}

impl Journal {
    /// Opens a journal by replaying its files, and removes the files that it does not need. A
    /// damaged journal gives an error and is left unchanged.
    ///
    /// Files that the log had already dropped may be back, in any condition: a copy in two passes
    /// keeps them, and so does a power cut.
    pub(crate) fn recover(path: &Path, files: Box<dyn Files>, segment_bytes: u64) -> Result<Self> {
        let failed = |what| {
            move |source| Error::File {
                what,
                path: path.to_owned(),
                source,
            }
        };
        let names = files.list().map_err(failed("list"))?;
        let has_spare = names.iter().any(|name| name == SPARE);
        let names = segment_names(names);
        let (
            Chain {
                content,
                active,
                ends_unwritten,
            },
            start,
            cause,
        ) = Chain::last(path, files.as_ref(), &names)?;
        let Replayed {
            head,
            index,
            next_sequence,
        } = content;
        let (dropped, chained) = names.split_at(start);
        let synced = Mark::read(files.as_ref());
        let synced = synced.map_err(|source| Error::File {
            what: "read",
            path: path.join(mark::NAME),
            source,
        })?;
        let has_oldest_entry = index
            .first()
            .map(|first| first <= head.purged.map_or(0, |purged| purged.index) + 1);
        if let Some(cause) = cause {
            // The chain may also be what is left of an earlier journal with higher numbers, but
            // then the mark lies before it.
            let is_marked = chained
                .first()
                .and_then(|name| first_sequence(name))
                .is_some_and(|first| first < synced);
            if has_oldest_entry != Some(true) || !is_marked {
                return Err(cause);
            }
        }
        if next_sequence < synced {
            let path = names
                .last()
                .map_or_else(|| path.to_owned(), |last| path.join(last));
            return Err(Error::Damaged {
                path,
                what: "frames that were synced are missing at its end",
            });
        }
        if has_oldest_entry == Some(false) {
            return Err(Error::Damaged {
                path: path.to_owned(),
                what: "its oldest files are missing",
            });
        }
        for name in dropped
            .iter()
            .chain(names.last().filter(|_| ends_unwritten))
        {
            files.remove(name).map_err(failed("remove a file of"))?;
        }
        if let Some((segment, _)) = &active {
            // A killed process may leave intact frames in the page cache only. They are part of the
            // log now, so they must be durable.
            segment.file.sync().map_err(failed("sync"))?;
        }
        let mark = Mark::open(files.as_ref()).map_err(failed("make a file in"))?;
        let mut journal = Self {
            path: path.to_owned(),
            files,
            segment_bytes,
            index: Arc::new(RwLock::new(index)),
            head,
            active,
            next_sequence,
            mark,
            has_spare,
            old_files: 0,
            buffer: Vec::new(),
        };
        while journal.reclaim_step()? {}
        Ok(journal)
    }

    /// Reads every intact frame of a damaged journal, and returns the head and a reader. The
    /// entries can have gaps.
    pub fn salvage(path: &Path) -> Result<(Head, Reader)> {
        let failed = |source| Error::File {
            what: "read",
            path: path.to_owned(),
            source,
        };
        let files = Directory::open(path).map_err(failed)?;
        let mut content = Replayed::default();
        for name in segment_names(files.list().map_err(failed)?) {
            let (file, bytes) = match examine(|| read(path, &files, &name)) {
                Ok(read) => read,
                Err(Failure::Damaged(_)) => continue,
                Err(Failure::Inconclusive(error)) => return Err(error),
            };
            let SegmentStart::Header(SegmentHeader { salt, .. }) = SegmentHeader::parse(&bytes)
            else {
                continue;
            };
            let segment = Arc::new(Segment {
                name,
                file,
                salt,
                size: bytes.len() as u64,
            });
            for (offset, found) in whole_frames(&bytes, SEGMENT_HEADER_BYTES, salt) {
                content.apply(&segment, &bytes, offset, found)?;
            }
        }
        Ok((
            content.head,
            Reader {
                path: path.to_owned(),
                index: Arc::new(RwLock::new(content.index)),
            },
        ))
    }
}

/// Parses the sequence number of a segment's first frame from its file name.
fn first_sequence(name: &str) -> Option<u64> {
    let sequence = u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()?;
    (segment_name(sequence) == name).then_some(sequence)
}
