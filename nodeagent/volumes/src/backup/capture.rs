//! Sets aside what has changed in a volume while its pods are paused, so that they do not wait for
//! hashing or for the network.
//!
//! The list of all entries and the changed files go into two files without a name, of which a crash
//! leaves nothing. On XFS and btrfs the kernel shares their blocks instead of copying them.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;
use prost::Message as _;

use super::pass::{Account, Content, Item, charge};
use crate::entry::Entry;
use crate::freezer::require_before;
use crate::kernel::{Disk, next_data};
use crate::untrusted::Handle;
use crate::walk::{Found, Walk, unreadable};

/// The deadline and the free space are checked after this many bytes.
const PIECE_BYTES: u64 = 8 << 20;
/// The alignment of files in the data, because the kernel shares blocks only at offsets that are
/// multiples of the block size.
const ALIGNMENT: u64 = 4096;

#[derive(prost::Message)]
struct Line {
    #[prost(message, required)]
    entry: Entry,
    /// The offset of the file's content in [`Capture::data`], if the entry has changed.
    #[prost(uint64, optional)]
    offset: Option<u64>,
    #[prost(string, optional)]
    flaw: Option<String>,
}

pub struct Capture {
    list: BufWriter<File>,
    lines: u64,
    data: File,
    end: u64,
    unallocated_bytes: u64,
    unchecked_bytes: u64,
    /// The bytes of the disk that must stay free.
    reserve: u64,
    deadline: Instant,
    has_met_lease: bool,
}

/// Returns the bytes that a capture leaves free: 16 % of the disk, because by default kept volumes
/// are erased below 15 % and pods are evicted below 10 %. On a disk that is fuller already, a
/// capture may still take a little.
fn reserve(Disk { size, free }: Disk) -> u64 {
    (size / 100 * 16).min(free - (free / 20).min(256 << 20))
}

impl Capture {
    /// Lists all entries, and copies the files that have changed since the pass `earlier`. The pods
    /// have been paused since `paused`.
    ///
    /// Fails with `WouldBlock` if a changed file has a lease, such as an NFS delegation. The
    /// holders have then been asked to give up their leases, which they can do only after the
    /// pause.
    pub fn take(
        folder: &Path,
        walk: Walk,
        earlier: &Account,
        paused: Timestamp,
        deadline: Instant,
    ) -> io::Result<Capture> {
        let (list, data) = (
            BufWriter::new(tempfile::tempfile_in(folder)?),
            tempfile::tempfile_in(folder)?,
        );
        let reserve = reserve(Disk::of(&data)?);
        let mut capture = Capture {
            list,
            lines: 0,
            data,
            end: 0,
            unallocated_bytes: 0,
            unchecked_bytes: 0,
            reserve,
            deadline,
            has_met_lease: false,
        };
        for found in walk {
            let line = match found {
                Ok(found) if earlier.has(&found.entry) => Line {
                    entry: found.entry,
                    ..Line::default()
                },
                Ok(found) => capture.set_aside(found, paused)?,
                Err(flaw) => Line {
                    flaw: Some(flaw),
                    ..Line::default()
                },
            };
            let encoded = line.encode_to_vec();
            capture.list.write_all(&encoded.len().to_ne_bytes())?;
            capture.list.write_all(&encoded)?;
            capture.lines += 1;
            capture.spend(encoded.len() as u64)?;
        }
        match capture.has_met_lease {
            true => Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                "its pods keep taking leases on new files",
            )),
            false => Ok(capture),
        }
    }

    fn set_aside(
        &mut self,
        Found { entry, handle, .. }: Found,
        paused: Timestamp,
    ) -> io::Result<Line> {
        let offset = self.end;
        if handle.metadata().is_file() {
            match charge(&mut self.unallocated_bytes, &handle).and_then(|()| handle.reader()) {
                Ok(file) => self.append(&file, entry.size)?,
                Err(error) => {
                    self.has_met_lease |= error.kind() == io::ErrorKind::WouldBlock;
                    return Ok(Line {
                        flaw: Some(unreadable(entry.path(), &error)),
                        ..Line::default()
                    });
                }
            }
        }
        let changed = Entry::read(&Handle::open(&handle.path())?, entry.path())?.changed();
        if changed != entry.changed() || (paused..Timestamp::now()).contains(&changed) {
            return Err(io::Error::other(
                "something other than its paused pods writes to it",
            ));
        }
        Ok(Line {
            entry,
            offset: Some(offset),
            flaw: None,
        })
    }

    fn append(&mut self, mut file: &File, size: u64) -> io::Result<()> {
        let mut position = 0;
        while let Some(extent) = next_data(file, position)?.filter(|extent| extent.start < size) {
            position = extent.end.min(size);
            file.seek(SeekFrom::Start(extent.start))?;
            self.data.seek(SeekFrom::Start(self.end + extent.start))?;
            for start in (extent.start..position).step_by(PIECE_BYTES as usize) {
                let copied = io::copy(
                    &mut file.take(PIECE_BYTES.min(position - start)),
                    &mut self.data,
                )?;
                self.spend(copied.max(ALIGNMENT))?;
            }
        }
        self.end += size.next_multiple_of(ALIGNMENT);
        Ok(())
    }

    fn spend(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes >= PIECE_BYTES {
            self.unchecked_bytes = 0;
            if Disk::of(&self.data)?.free < self.reserve {
                return Err(io::Error::other(
                    "its node has no room for a second copy of the files that change",
                ));
            }
        }
        require_before(self.deadline)
    }

    pub fn into_items(self) -> io::Result<impl Iterator<Item = Result<Item, String>>> {
        let mut list = BufReader::new(self.list.into_inner()?);
        list.rewind()?;
        // The last file may end in a hole.
        self.data.set_len(self.end)?;
        let data = Arc::new(self.data);
        let mut next_line = move || -> io::Result<Line> {
            let mut length = [0; size_of::<usize>()];
            list.read_exact(&mut length)?;
            let mut encoded = Vec::new();
            list.by_ref()
                .take(usize::from_ne_bytes(length) as u64)
                .read_to_end(&mut encoded)?;
            Ok(Line::decode(&encoded[..])?)
        };
        Ok((0..self.lines).map(move |_| {
            let Line {
                entry,
                offset,
                flaw,
            } = next_line().map_err(|error| format!("cannot read what was set aside: {error}"))?;
            let content = offset.map_or(Content::Unchanged, |start| {
                Content::Range(data.clone(), start..start + entry.size)
            });
            // A changed file may have dirty pages, through which it changes again unnoticed.
            flaw.map_or(
                Ok(Item {
                    entry,
                    is_settled: offset.is_none(),
                    content,
                }),
                Err,
            )
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capture_leaves_room_for_the_pods() {
        let lent = |free: u64| {
            (free << 30)
                - reserve(Disk {
                    size: 100 << 30,
                    free: free << 30,
                })
        };
        assert_eq!([60, 17, 12, 0].map(lent), [44 << 30, 1 << 30, 256 << 20, 0]);
    }
}
