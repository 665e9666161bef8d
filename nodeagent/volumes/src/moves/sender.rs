//! Reads a volume, and sends what the receiver lacks.

use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_volumes::copier::frame;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use prost::Message as _;

use super::protocol::{Checksummer, IMAGE, Message, Reply};
use crate::sized::mirror::Mirror;
use crate::untrusted::Handle;
use crate::walk::{Found, Walk, unreadable};
use crate::{extents, kernel};

/// The usual maximum of blocks in a volume. The block size grows with the volume, which bounds the
/// memory for checksums.
const USUAL_BLOCKS: u64 = 1 << 20;
const MIN_BLOCK_BYTES: u64 = 16 << 10;
const MAX_BLOCK_BYTES: u64 = 4 << 20;
/// The receiver is asked to verify after this many bytes. That bounds its dirty pages, and what is
/// sent in vain after its error.
const MAX_UNVERIFIED_BYTES: u64 = 128 << 20;
const IMAGE_PIECE_BYTES: u64 = 64 << 10;
const PREFETCHED_RANGES: usize = 512;
/// The maximum number of rounds in the last pass over an image. An image that is still mounted in
/// another namespace is written to now and then.
const MAX_LAST_ROUNDS: usize = 8;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A file's device and inode.
type Identity = (u64, u64);
/// A file's size and ctime.
type Stamp = (u64, i64, i64);

fn identity(file: &Metadata) -> Identity {
    (file.dev(), file.ino())
}

fn stamp(file: &Metadata) -> Stamp {
    (file.size(), file.ctime(), file.ctime_nsec())
}

/// What the receiver has of a regular file. This stays true when the inode is reused for another
/// file.
struct Sent {
    number: u64,
    stamp: Stamp,
    /// True if any later change gives the file another stamp.
    is_settled: bool,
    /// The ranges that have data, in their order, each with its checksum. The rest is holes.
    blocks: Vec<(Range<u64>, u128)>,
}

/// How a sender finds out what has changed.
pub enum Changes {
    /// The sender reads the files whose stamps have changed, and compares checksums.
    Files,
    /// The sender reads the whole image in each pass, because the node has no space for a mirror.
    Image,
    Mirror(Arc<Mirror>),
}

pub struct Sender<'a> {
    changes: Changes,
    volume: PathBuf,
    peer: BufWriter<&'a UnixStream>,
    /// The progress callback, which gets the bytes sent and the volume's size.
    report: &'a (dyn Fn(u64, u64) -> io::Result<()> + Sync),
    last_report: Instant,
    checksummer: Checksummer,
    block: Vec<u8>,
    files: HashMap<Identity, Sent>,
    last_number: u64,
    total: u64,
    sent: u64,
    verified: u64,
}

impl<'a> Sender<'a> {
    /// Measures the volume, and returns when the receiver has agreed to take it.
    pub fn begin(
        folder: &Path,
        name: &str,
        changes: Changes,
        peer: &'a UnixStream,
        report: &'a (dyn Fn(u64, u64) -> io::Result<()> + Sync),
    ) -> io::Result<Sender<'a>> {
        let volume = folder.join(name);
        let top = Handle::open(folder).and_then(|folder| folder.child_in_same_mount(name.as_ref()));
        if !top
            .map_err(|error| io::Error::other(unreadable(&volume, &error)))?
            .is_some_and(|top| top.metadata().is_dir())
        {
            return Err(io::Error::other(format!(
                "{} is a mount point or a link, and cannot be given up",
                volume.display()
            )));
        }
        let key = rand::random();
        let mut sender = Sender {
            changes,
            volume,
            peer: BufWriter::with_capacity(64 << 10, peer),
            report,
            last_report: Instant::now(),
            checksummer: Checksummer::new(&key),
            block: Vec::new(),
            files: HashMap::new(),
            last_number: 0,
            total: 0,
            sent: 0,
            verified: 0,
        };
        let mut linked = HashSet::new();
        sender.walk(|sender, found| {
            let file = found.handle.metadata();
            if !matches!(sender.changes, Changes::Files) {
                sender.total += found.entry.size;
            } else if file.nlink() == 1 || linked.insert(identity(file)) {
                sender.total += file.blocks() * 512;
            }
            Ok(())
        })?;
        let block_bytes = (sender.total / USUAL_BLOCKS)
            .next_power_of_two()
            .clamp(MIN_BLOCK_BYTES, MAX_BLOCK_BYTES);
        sender.block = vec![0; block_bytes as usize];
        sender.ask(&Message::Begin {
            total: sender.total,
            key,
        })?;
        Ok(sender)
    }

    /// Sends the changes of the files' contents, while pods may be writing.
    pub fn pass(&mut self) -> io::Result<()> {
        self.send_contents(true)
    }

    /// Sends the last changes and the tree. Returns when the receiver's copy is durable.
    pub fn finish(&mut self, generation: u64) -> io::Result<()> {
        self.send_contents(false)?;
        let mut others = HashMap::new();
        self.walk(|sender, Found { entry, handle, .. }| {
            let found = handle.metadata();
            let file = if found.is_file() {
                let sent = sender
                    .files
                    .get(&identity(found))
                    .filter(|sent| sent.stamp == stamp(found));
                let why = || {
                    io::Error::other(unreadable(
                        entry.path(),
                        &io::Error::other("it still changes after its pods have ended"),
                    ))
                };
                sent.ok_or_else(why)?.number
            } else {
                *others
                    .entry(identity(found))
                    .or_insert_with(|| sender.next_number())
            };
            sender.send(&Message::Entry { file }, &entry.encode_to_vec())
        })?;
        self.ask(&Message::Commit { generation })
    }

    fn walk(
        &mut self,
        mut visit: impl FnMut(&mut Self, Found) -> io::Result<()>,
    ) -> io::Result<()> {
        for found in Walk::new(&self.volume)? {
            visit(self, found.map_err(io::Error::other)?)?;
            self.report_if_due()?;
        }
        Ok(())
    }

    fn send_contents(&mut self, is_live: bool) -> io::Result<()> {
        if let Changes::Mirror(mirror) = &self.changes {
            return self.send_mirror(&mirror.clone(), is_live);
        }
        let mut earlier = std::mem::take(&mut self.files);
        self.walk(
            |sender,
             Found {
                 entry,
                 handle,
                 is_settled,
             }| {
                let found = handle.metadata();
                if !found.is_file() || sender.files.contains_key(&identity(found)) {
                    return Ok(());
                }
                let new = || Sent {
                    number: sender.next_number(),
                    stamp: stamp(found),
                    is_settled: false,
                    blocks: Vec::new(),
                };
                let mut sent = earlier.remove(&identity(found)).unwrap_or_else(new);
                if !sent.is_settled || sent.stamp != stamp(found) {
                    // An image never counts as settled: a loop device's write sets the stamp when
                    // it begins, and nothing here waits for its end.
                    (sent.stamp, sent.is_settled) = (
                        stamp(found),
                        is_settled && matches!(sender.changes, Changes::Files),
                    );
                    match open(&handle, is_live) {
                        // A file server holds a lease on the file, so it is left to a later pass.
                        Err(error) if is_live && error.kind() == io::ErrorKind::WouldBlock => {
                            sent.is_settled = false
                        }
                        Err(error) => {
                            return Err(io::Error::other(unreadable(entry.path(), &error)));
                        }
                        Ok(file) => sender.send_file(&file, entry.size, &mut sent)?,
                    }
                }
                sender.files.insert(identity(found), sent);
                Ok(())
            },
        )?;
        earlier
            .values()
            .try_for_each(|gone| self.send(&Message::Forget { file: gone.number }, &[]))?;
        self.verify()
    }

    /// Brings the mirror up to date, and sends the blocks that have changed in it. The last pass
    /// repeats this until no block changes.
    fn send_mirror(&mut self, mirror: &Mirror, is_live: bool) -> io::Result<()> {
        mirror.flush()?;
        for _ in 0..MAX_LAST_ROUNDS {
            let (is_first, mut has_changed) = (self.files.is_empty(), false);
            for window in mirror.windows()? {
                let before =
                    extents::share_differences(&mirror.image, &mirror.copy, window.clone())?;
                if let Some(before) = if is_first { Some(Vec::new()) } else { before } {
                    self.send_ranges(
                        &mirror.copy,
                        &extents::differences(&before, &extents::written(&mirror.copy, window)?),
                    )?;
                    has_changed = true;
                }
            }
            let image = mirror.image.metadata()?;
            self.files.insert(
                identity(&image),
                Sent {
                    number: IMAGE,
                    stamp: stamp(&image),
                    is_settled: false,
                    blocks: Vec::new(),
                },
            );
            self.verify()?;
            if is_live {
                return mirror.check_room();
            }
            if !has_changed {
                return Ok(());
            }
        }
        Err(io::Error::other(
            "the image still changes after its pods have ended",
        ))
    }

    /// Sends these ranges of an image, each of which has data or is a hole.
    fn send_ranges(&mut self, image: &File, ranges: &[(Range<u64>, bool)]) -> io::Result<()> {
        let mut block = vec![0; IMAGE_PIECE_BYTES as usize];
        for some in ranges.chunks(PREFETCHED_RANGES) {
            some.iter().try_for_each(|(range, _)| {
                kernel::prefetch(
                    image,
                    range.start..range.end.min(range.start + IMAGE_PIECE_BYTES),
                )
            })?;
            for (range, has_data) in some.iter().cloned() {
                if !has_data {
                    self.send(&Message::Hole { file: IMAGE, range }, &[])?;
                    continue;
                }
                for Range { start, end } in extents::split(range, IMAGE_PIECE_BYTES) {
                    let piece = &mut block[..(end - start) as usize];
                    image.read_exact_at(piece, start)?;
                    self.send_data(
                        &Message::Data {
                            file: IMAGE,
                            offset: start,
                            checksum: self.checksummer.sum(piece),
                        },
                        piece,
                    )?;
                    self.report_if_due()?;
                }
            }
        }
        // Drop the cached pages now. Otherwise the next reflink of a range has to drop them, and
        // the volume's writes would wait for that.
        kernel::drop_cache(image)
    }

    /// Makes the receiver's file equal to the first `size` bytes of this one. Holes are neither
    /// read nor filled.
    fn send_file(&mut self, content: &File, size: u64, sent: &mut Sent) -> io::Result<()> {
        let (file, earlier, mut block) = (
            sent.number,
            std::mem::take(&mut sent.blocks),
            std::mem::take(&mut self.block),
        );
        let first_ending_after =
            |offset: u64| earlier.get(earlier.partition_point(|(range, _)| range.end <= offset));
        let mut offset = 0;
        'file: while offset < size {
            let data = kernel::next_data(content, offset)?.unwrap_or(size..size);
            let hole = offset..data.start.min(size);
            offset = hole.end;
            if !hole.is_empty()
                && first_ending_after(hole.start).is_some_and(|(range, _)| range.start < hole.end)
            {
                self.send(&Message::Hole { file, range: hole }, &[])?;
            }
            while offset < data.end.min(size) {
                let end = (offset + 1)
                    .next_multiple_of(block.len() as u64)
                    .min(data.end)
                    .min(size);
                let count = content.read_at(&mut block[..(end - offset) as usize], offset)?;
                if count == 0 {
                    // A pod has truncated the file.
                    break 'file;
                }
                let present = (
                    offset..offset + count as u64,
                    self.checksummer.sum(&block[..count]),
                );
                if first_ending_after(offset) != Some(&present) {
                    self.send_data(
                        &Message::Data {
                            file,
                            offset,
                            checksum: present.1,
                        },
                        &block[..count],
                    )?;
                }
                offset = present.0.end;
                sent.blocks.push(present);
                self.report_if_due()?;
            }
        }
        self.block = block;
        sent.blocks.shrink_to_fit();
        self.send(
            &Message::Length {
                file,
                length: offset,
            },
            &[],
        )
    }

    fn send_data(&mut self, message: &Message, bytes: &[u8]) -> io::Result<()> {
        self.send(message, bytes)?;
        self.sent += bytes.len() as u64;
        if self.sent - self.verified >= MAX_UNVERIFIED_BYTES {
            self.verify()
        } else {
            Ok(())
        }
    }

    fn verify(&mut self) -> io::Result<()> {
        self.verified = self.sent;
        self.ask(&Message::Verify)
    }

    fn send(&mut self, message: &Message, payload: &[u8]) -> io::Result<()> {
        self.peer.write_all(&frame::head(message, payload.len())?)?;
        self.peer.write_all(payload)
    }

    /// Sends a message, and waits for its reply.
    fn ask(&mut self, message: &Message) -> io::Result<()> {
        frame::write(&mut self.peer, message, &[])?;
        frame::read::<Reply>(*self.peer.get_ref())?
            .0
            .map_err(io::Error::other)
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn report_if_due(&mut self) -> io::Result<()> {
        if self.last_report.elapsed() < PROGRESS_INTERVAL {
            return Ok(());
        }
        self.last_report = Instant::now();
        (self.report)(self.sent, self.total)
    }
}

/// Opens a file for reading. With `is_live`, any write that the reading misses will change the
/// file's stamp.
fn open(handle: &Handle, is_live: bool) -> io::Result<File> {
    let file = handle.reader()?;
    let _ = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_NOATIME));
    if is_live {
        kernel::settle(&file)?;
    }
    Ok(file)
}
