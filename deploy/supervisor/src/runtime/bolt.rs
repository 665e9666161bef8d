//! Checks a database of bbolt, in which containerd keeps its metadata.
//!
//! bbolt has a checksum only in its two meta pages. It takes every other page on trust, and panics
//! or returns wrong values when one is damaged. The layout is that of version 2 of its format
//! (`page.go` and `db.go`), in the machine's byte order.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const MAGIC: u64 = 0xED0C_DAED;
const VERSION: u64 = 2;
/// The size in bytes of a page header, of an element, and of a bucket header.
const HEADER: usize = 16;
const META: usize = 64;
const BRANCH: u64 = 0x01;
const LEAF: u64 = 0x02;
const FREELIST: u64 = 0x10;
const IS_BUCKET: u64 = 0x01;
const NO_FREELIST: u64 = u64::MAX;
/// As the count of a freelist: the real one is its first entry.
const LONG_FREELIST: usize = 0xFFFF;

/// What a database holds. One transaction has one content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub transaction: u64,
    pub sha256: String,
}

struct Meta {
    version: u64,
    page_size: u64,
    root: u64,
    freelist: u64,
    pages: u64,
    transaction: u64,
}

/// Reads every page that is in use. Damage is [`ErrorKind::InvalidData`]. `None`: a later version
/// of the format.
pub fn check(file: &File) -> io::Result<Option<State>> {
    let first = meta(file, 0)?;
    let page_size = first
        .as_ref()
        .map_or_else(system_page_size, |first| first.page_size);
    // A power cut may tear the one that was being written.
    let newest = [first, meta(file, page_size)?]
        .into_iter()
        .flatten()
        .max_by_key(|meta| meta.transaction);
    let meta = newest.ok_or_else(|| damaged("it has no valid meta page"))?;
    if meta.version != VERSION {
        return Ok(None);
    }
    let mut walk = Walk {
        file,
        meta: &meta,
        used: HashSet::new(),
        pending: vec![meta.root],
        content: Sha256::new(),
    };
    while let Some(id) = walk.pending.pop() {
        let page = walk.page(id)?;
        walk.node(&page, false)
            .ok_or_else(|| damaged(format!("page {id} is malformed")))?;
    }
    if meta.freelist != NO_FREELIST {
        let page = walk.page(meta.freelist)?;
        walk.freelist(&page)
            .ok_or_else(|| damaged("its list of free pages is malformed"))?;
    }
    Ok(Some(State {
        transaction: meta.transaction,
        sha256: hex::encode(walk.content.finalize()),
    }))
}

fn damaged(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.into())
}

fn system_page_size() -> u64 {
    nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE)
        .ok()
        .flatten()
        .map_or(4096, i64::unsigned_abs)
}

fn number(bytes: &[u8], at: usize, length: usize) -> Option<u64> {
    let bytes = bytes.get(at..at.checked_add(length)?)?;
    Some(match length {
        2 => u16::from_ne_bytes(bytes.try_into().ok()?).into(),
        4 => u32::from_ne_bytes(bytes.try_into().ok()?).into(),
        _ => u64::from_ne_bytes(bytes.try_into().ok()?),
    })
}

fn meta(file: &File, offset: u64) -> io::Result<Option<Meta>> {
    let mut page = [0; HEADER + META];
    match file.read_exact_at(&mut page, offset) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let field = |at, length| number(&page, HEADER + at, length).unwrap_or_default();
    let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let is_valid = field(0, 4) == MAGIC
        && field(8, 4) >= (HEADER + META) as u64
        && field(56, 8)
            == page[HEADER..HEADER + 56]
                .iter()
                .fold(0xcbf2_9ce4_8422_2325, fnv);
    Ok(is_valid.then(|| Meta {
        version: field(4, 4),
        page_size: field(8, 4),
        root: field(16, 8),
        freelist: field(32, 8),
        pages: field(40, 8),
        transaction: field(48, 8),
    }))
}

struct Walk<'a> {
    file: &'a File,
    meta: &'a Meta,
    /// No page is read twice, which bounds the walk.
    used: HashSet<u64>,
    pending: Vec<u64>,
    content: Sha256,
}

impl Walk<'_> {
    /// With the pages into which it overflows.
    fn page(&mut self, id: u64) -> io::Result<Vec<u8>> {
        let size = self.meta.page_size;
        let pages = self.meta.pages.min(self.file.metadata()?.len() / size);
        if !(2..pages).contains(&id) {
            return Err(damaged(format!("it has no page {id}")));
        }
        let mut header = [0; HEADER];
        self.file.read_exact_at(&mut header, id * size)?;
        let end = id + 1 + number(&header, 12, 4).unwrap_or_default();
        if number(&header, 0, 8) != Some(id)
            || end > pages
            || !(id..end).all(|id| self.used.insert(id))
        {
            return Err(damaged(format!(
                "page {id} is not the one that should be there"
            )));
        }
        let mut page = vec![0; ((end - id) * size) as usize];
        self.file.read_exact_at(&mut page, id * size).map(|()| page)
    }

    /// A small bucket lies inline, in the value that names it.
    fn node(&mut self, page: &[u8], is_inline: bool) -> Option<()> {
        let (kind, count) = (number(page, 8, 2)?, number(page, 10, 2)? as usize);
        (kind == LEAF || (kind == BRANCH && count > 0 && !is_inline)).then_some(())?;
        self.content.update(&page[8..12]);
        let mut previous: &[u8] = &[];
        for at in (1..=count).map(|index| index * HEADER) {
            let element = page.get(at..at + HEADER)?;
            let field = |index: usize| number(element, 4 * index, 4).map(|value| value as usize);
            let (position, key_size, value_size) = if kind == LEAF {
                (field(1)?, field(2)?, field(3)?)
            } else {
                (field(0)?, field(1)?, 0)
            };
            let (key, rest) = page.get(at + position..)?.split_at_checked(key_size)?;
            let value = rest.get(..value_size)?;
            (key > previous).then_some(())?;
            previous = key;
            [element, key, value]
                .iter()
                .for_each(|bytes| self.content.update(bytes));
            if kind == BRANCH {
                self.pending.push(number(element, 8, 8)?);
            } else if number(element, 0, 4)? & IS_BUCKET != 0 {
                match number(value, 0, 8)? {
                    _ if is_inline => return None,
                    0 => self.node(value.get(HEADER..)?, true)?,
                    root => self.pending.push(root),
                }
            }
        }
        Some(())
    }

    fn freelist(&mut self, page: &[u8]) -> Option<()> {
        (number(page, 8, 2)? == FREELIST).then_some(())?;
        let (first, count) = match number(page, 10, 2)? as usize {
            LONG_FREELIST => (HEADER + 8, usize::try_from(number(page, HEADER, 8)?).ok()?),
            count => (HEADER, count),
        };
        for entry in page.get(first..)?.get(..count.checked_mul(8)?)?.chunks(8) {
            let id = number(entry, 0, 8)?;
            ((2..self.meta.pages).contains(&id) && self.used.insert(id)).then_some(())?;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn real_database(directory: &std::path::Path) -> io::Result<Vec<u8>> {
        let socket = directory.join("containerd.sock");
        let configuration = format!(
            "version = 2\nroot = {:?}\nstate = {:?}\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\", \
             \"io.containerd.internal.v1.opt\"]\n[grpc]\naddress = {socket:?}\n",
            directory.join("root"),
            directory.join("state"),
        );
        let file = directory.join("config.toml");
        std::fs::write(&file, configuration)?;
        let mut containerd = Command::new("containerd")
            .arg("--config")
            .arg(file)
            .stderr(Stdio::null())
            .spawn()?;
        // Enough for branches, overflows and buckets of both kinds. `ctr` waits for the socket.
        let created = (0..12).try_for_each(|number| {
            let (name, label) = (
                format!("n{number}"),
                format!("label={}", "x".repeat(number * 350)),
            );
            let mut ctr = Command::new("ctr");
            ctr.args(["--connect-timeout=60s", "--address"])
                .arg(&socket)
                .args(["namespaces", "create", &name, &label]);
            ctr.status()?
                .success()
                .then_some(())
                .ok_or(io::Error::other("ctr failed"))
        });
        containerd
            .kill()
            .and_then(|()| containerd.wait())
            .and(created)?;
        std::fs::read(directory.join("root/io.containerd.metadata.v1.bolt/meta.db"))
    }

    #[test]
    fn a_real_database_is_whole_and_no_damage_to_its_values_goes_unnoticed() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let whole = real_database(directory.path())?;
        let file = tempfile::tempfile()?;
        let checked = |bytes: &[u8]| {
            file.set_len(0)
                .and_then(|()| file.write_all_at(bytes, 0))
                .and_then(|()| check(&file))
        };
        let state = checked(&whole)?.expect("the format is known");
        assert!(state.transaction >= 12);
        for length in [0, 100, 3 * 4096] {
            assert_eq!(
                checked(&whole[..length]).map_err(|error| error.kind()),
                Err(ErrorKind::InvalidData)
            );
        }
        let other_values: Vec<u8> = whole
            .iter()
            .enumerate()
            .map(|(at, byte)| {
                if at > 8192 && *byte == b'x' {
                    b'y'
                } else {
                    *byte
                }
            })
            .collect();
        assert_ne!(checked(&other_values).ok().flatten().as_ref(), Some(&state));
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..300 {
            let mut bytes = whole.clone();
            // Headers and elements are at the beginning of a page.
            let at = random.random_range(0..bytes.len() / 4096) * 4096 + random.random_range(0..96);
            bytes[at] ^= 1 << random.random_range(0..8);
            assert!(
                checked(&bytes)
                    .err()
                    .is_none_or(|error| error.kind() == ErrorKind::InvalidData),
                "{at}"
            );
        }
        Ok(())
    }
}
