//! Builds a copy of a volume from what another node sends. That node is not trusted to stay within
//! the copy.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use keelson_files::{Durable, Volatile, sync_file_system};
use keelson_volumes::copier::{TOP, frame};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use prost::Message as _;
use rustic_core::repofile::Node;

use super::protocol::{Checksummer, IMAGE, Message, Reply};
use super::transit::{FILES, Transit};
use crate::create::{create_special, set_metadata};
use crate::entry::Entry;
use crate::extents::punch;
use crate::kernel::{Disk, prefetch};
use crate::sized::Pool;
use crate::untrusted::{Handle, MAX_DEPTH, if_found, remove_tree};

/// The data is verified after this many blocks, also if the sender does not ask.
const MAX_UNVERIFIED_BLOCKS: usize = 1 << 16;

/// Where the disk space for a copy comes from.
#[derive(Clone, Copy)]
pub enum Room<'a> {
    /// The copy is a directory, and must leave this many bytes of its disk free.
    Disk(u64),
    /// The copy is an image, which is allocated at the beginning.
    Pool(&'a Pool),
}

/// Receives one copy in `workspace`, and puts it where [`Transit::activate`] finds it.
pub fn serve(
    peer: &UnixStream,
    folder: &Path,
    name: &str,
    workspace: &Path,
    room: Room<'_>,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(64 << 10, peer);
    let reply = |reply: Reply| frame::write(peer, &reply, &[]);
    let mut receive = || {
        if if_found(folder.join(name).symlink_metadata())?.is_some() {
            return Err(io::Error::other(format!(
                "{} exists already, and may be the only copy of its data: `keelson volumes` lists it as a leftover, to recover or erase",
                folder.join(name).display()
            )));
        }
        Durable.create_directory(folder, 0o700)?;
        let generation = Receiver::begin(&mut input, folder, workspace, room)?
            .run(&mut input, || reply(Ok(())))?;
        Transit::new(folder).deliver(&workspace.join(TOP), name, generation)
    };
    reply(receive().map_err(|error| format!("on the target: {error}")))?;
    // Discard the rest of the input, because the sender reads the reply only after it has sent its
    // next request.
    io::copy(&mut input, &mut io::sink()).map(drop)
}

/// A directory of the tree whose entries are still arriving.
struct OpenDirectory {
    handle: Handle,
    name: OsString,
    node: Node,
}

enum Limit {
    Reserve(u64),
    ImageLength(u64),
}

struct Receiver {
    workspace: Handle,
    files: PathBuf,
    limit: Limit,
    checksummer: Checksummer,
    /// The number and the open handle of the file that was written last.
    current: Option<(u64, File)>,
    /// The file, the range and the checksum of each block that has not been read back.
    unverified: Vec<(u64, Range<u64>, u128)>,
    directories: Vec<OpenDirectory>,
}

fn out_of_order() -> io::Error {
    io::Error::other("the source does not keep to the protocol")
}

/// Frees retired copies that give way, until the disk has more than this many bytes to use.
fn make_room(pool: &Pool, bytes: u64) -> io::Result<()> {
    while let Some(shortage) = bytes.checked_sub(Disk::of(File::open(&pool.folder)?)?.usable())
        && pool.give_way_on_disk(shortage)?
    {}
    Ok(())
}

impl Receiver {
    fn begin(
        input: impl Read,
        folder: &Path,
        workspace: &Path,
        room: Room<'_>,
    ) -> io::Result<Receiver> {
        let Message::Begin { total, key } = frame::read(input)?.0 else {
            return Err(out_of_order());
        };
        let files = workspace.join(FILES);
        Durable.create_directory(&files, 0o700)?;
        let limit = match room {
            Room::Disk(reserve) => make_room(&Pool::new(folder), total.saturating_add(reserve))
                .map(|()| Limit::Reserve(reserve))?,
            Room::Pool(pool) => pool
                .allocate_as(&files.join(IMAGE.to_string()), total)
                .map(|()| Limit::ImageLength(total))?,
        };
        let (workspace, checksummer) = (Handle::open(workspace)?, Checksummer::new(&key));
        let receiver = Receiver {
            workspace,
            files,
            limit,
            checksummer,
            current: None,
            unverified: Vec::new(),
            directories: Vec::new(),
        };
        receiver.check_room(total).map(|()| receiver)
    }

    /// Handles messages until the tree is whole and synced, and returns its generation.
    fn run(
        mut self,
        mut input: impl Read,
        acknowledge: impl Fn() -> io::Result<()>,
    ) -> io::Result<u64> {
        acknowledge()?;
        loop {
            let (message, payload) = frame::read(&mut input)?;
            self.check_room(payload.len() as u64)?;
            match message {
                Message::Data {
                    file,
                    offset,
                    checksum,
                } => {
                    self.open(file, offset.saturating_add(payload.len() as u64))?
                        .write_all_at(&payload, offset)?;
                    self.unverified
                        .push((file, offset..offset + payload.len() as u64, checksum));
                    if self.unverified.len() >= MAX_UNVERIFIED_BLOCKS {
                        self.verify()?;
                    }
                }
                Message::Hole { file, range } => punch(self.open(file, range.end)?, range)?,
                Message::Length { file, length } => self.open(file, length)?.set_len(length)?,
                Message::Forget { file } => Volatile.remove(&self.files.join(file.to_string()))?,
                Message::Verify => self.verify().and_then(|()| acknowledge())?,
                Message::Entry { file } => self.add_entry(file, &Entry::decode(&*payload)?)?,
                Message::Commit { generation }
                    if self.unverified.is_empty() && !self.directories.is_empty() =>
                {
                    self.close_directories(0)?;
                    remove_tree(&self.files)?;
                    return sync_file_system(&self.workspace.path()).map(|()| generation);
                }
                Message::Begin { .. } | Message::Commit { .. } => return Err(out_of_order()),
            }
        }
    }

    /// Fails if this many more bytes would bring the node close to evicting its pods.
    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let Limit::Reserve(reserve) = self.limit else {
            return Ok(());
        };
        let room = Disk::of(&self.workspace)?.usable().saturating_sub(reserve);
        if room <= bytes {
            return Err(io::Error::other(format!(
                "the disk has room for {}, and {} more are needed",
                ByteSize(room),
                ByteSize(bytes)
            )));
        }
        let disk = nix::sys::statvfs::fstatvfs(&self.workspace)?;
        if disk.files_available() < disk.files() / 16 {
            Err(io::Error::other("the disk is short of inodes"))
        } else {
            Ok(())
        }
    }

    /// Opens or creates one of the numbered files, for a change that reaches to `end`.
    fn open(&mut self, number: u64, end: u64) -> io::Result<&File> {
        if matches!(self.limit, Limit::ImageLength(length) if number != IMAGE || end > length) {
            return Err(io::Error::other("the image has grown during the copy"));
        }
        let file = match self.current.take() {
            Some((open, file)) if open == number => file,
            _ => File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(self.files.join(number.to_string()))?,
        };
        Ok(&self.current.insert((number, file)).1)
    }

    /// Syncs the new blocks, reads them back from the disk, and compares their checksums.
    fn verify(&mut self) -> io::Result<()> {
        let (unverified, mut block) = (std::mem::take(&mut self.unverified), Vec::new());
        if !unverified.is_empty() {
            sync_file_system(&self.files)?;
        }
        for blocks in unverified.chunk_by(|one, next| one.0 == next.0) {
            let file = File::open(self.files.join(blocks[0].0.to_string()))?;
            posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            blocks
                .iter()
                .try_for_each(|(_, range, _)| prefetch(&file, range.clone()))?;
            for (_, range, checksum) in blocks {
                block.resize((range.end - range.start) as usize, 0);
                file.read_exact_at(&mut block, range.start)?;
                if self.checksummer.sum(&block) != *checksum {
                    return Err(io::Error::other(
                        "the disk returns other data than was sent",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Adds an entry to the tree. Only the depth and the last name of its path are used, so no path
    /// leads through a symlink.
    fn add_entry(&mut self, number: u64, entry: &Entry) -> io::Result<()> {
        let (name, node) = (
            entry.path().file_name().ok_or_else(out_of_order)?,
            entry.node(true),
        );
        let depth = entry.path().iter().count() - 1;
        let is_top = name == TOP && node.is_dir() && self.directories.is_empty();
        if depth > self.directories.len().min(MAX_DEPTH + 1) || (depth == 0 && !is_top) {
            return Err(out_of_order());
        }
        self.close_directories(depth)?;
        let path = self.parent().path().join(name);
        if node.is_dir() {
            fs::create_dir(&path)?;
            let handle = self.parent().child(name)?;
            self.directories.push(OpenDirectory {
                handle,
                name: name.to_owned(),
                node,
            });
            return Ok(());
        }
        // Special files have names of their own, so that data is never written through a symlink or
        // to a device.
        let numbered = self.files.join(if node.is_file() {
            number.to_string()
        } else {
            format!("special-{number}")
        });
        if node.is_file() {
            if numbered.metadata()?.len() != entry.size {
                return Err(io::Error::other(
                    "a file has another size than on the source",
                ));
            }
            set_metadata(&numbered, &node)?;
        } else if if_found(numbered.symlink_metadata())?.is_none() {
            create_special(&numbered, &node)?;
            set_metadata(&numbered, &node)?;
        }
        if node.meta.links > 1 {
            fs::hard_link(&numbered, &path)
        } else {
            Volatile.rename(&numbered, &path)
        }
    }

    /// Returns the directory to which the next entry is added.
    fn parent(&self) -> &Handle {
        self.directories
            .last()
            .map_or(&self.workspace, |directory| &directory.handle)
    }

    /// Closes the open directories at `depth` and below, and sets their metadata. Set earlier, new
    /// entries would have changed or inherited it.
    fn close_directories(&mut self, depth: usize) -> io::Result<()> {
        while self.directories.len() > depth
            && let Some(directory) = self.directories.pop()
        {
            set_metadata(&self.parent().path().join(directory.name), &directory.node)?;
        }
        Ok(())
    }
}
