//! What a backup or a move keeps of one file, apart from its content.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::json;

use crate::modes;
use crate::untrusted::Handle;

/// An upper bound of the tick of the kernel's clock for files.
pub(crate) const TICK: SignedDuration = SignedDuration::from_millis(50);
/// The attribute with the SELinux label. It is not copied, because the label belongs to the machine
/// and another machine may reject it.
const SELINUX: &str = "security.selinux";

/// A file's path and metadata. It is a protobuf message, so that a million entries can be written
/// quickly while pods are paused.
#[derive(Clone, PartialEq, Hash, prost::Message)]
pub struct Entry {
    /// The path in the snapshot.
    #[prost(bytes)]
    path: Vec<u8>,
    #[prost(uint32)]
    mode: u32,
    #[prost(uint32)]
    uid: u32,
    #[prost(uint32)]
    gid: u32,
    #[prost(uint64)]
    pub inode: u64,
    #[prost(uint64)]
    links: u64,
    #[prost(uint64)]
    pub size: u64,
    #[prost(uint64)]
    device: u64,
    /// The times are in nanoseconds since the epoch.
    #[prost(int64)]
    mtime: i64,
    #[prost(int64)]
    ctime: i64,
    #[prost(bytes)]
    target: Vec<u8>,
    #[prost(btree_map = "string, bytes")]
    attributes: std::collections::BTreeMap<String, Vec<u8>>,
}

fn nanoseconds(seconds: i64, fraction: i64) -> i64 {
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(fraction)
}

fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(nanoseconds.into()).expect("64 bits reach only from 1677 to 2262")
}

impl Entry {
    pub fn read(handle: &Handle, path: &Path) -> io::Result<Entry> {
        let (found, own) = (handle.metadata(), handle.path());
        let mut entry = Entry {
            path: path.as_os_str().as_bytes().into(),
            mode: found.mode(),
            uid: found.uid(),
            gid: found.gid(),
            inode: found.ino(),
            links: found.nlink(),
            size: if found.is_file() { found.size() } else { 0 },
            device: found.rdev(),
            mtime: nanoseconds(found.mtime(), found.mtime_nsec()),
            ctime: nanoseconds(found.ctime(), found.ctime_nsec()),
            target: if found.is_symlink() {
                handle.target()?.into_os_string().into_vec()
            } else {
                Vec::new()
            },
            attributes: Default::default(),
        };
        // Dereferencing the handle's path leads to the file itself, and no further if that file is
        // a symlink.
        let names = match xattr::list_deref(&own) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(entry),
            names => names?,
        };
        let left_out = [
            SELINUX,
            crate::retired::owner::ATTRIBUTE,
            crate::record::PERIOD,
        ];
        for name in names.filter(|name| !left_out.iter().any(|other| name == other)) {
            let name = name
                .into_string()
                .map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
            entry
                .attributes
                .extend(xattr::get_deref(&own, &name)?.map(|value| (name, value)));
        }
        Ok(entry)
    }

    pub fn path(&self) -> &Path {
        OsStr::from_bytes(&self.path).as_ref()
    }

    pub fn changed(&self) -> Timestamp {
        timestamp(self.ctime)
    }

    /// Returns true if any change after `now` gives the file another ctime. The kernel's clock for
    /// files moves in ticks, and some file systems keep whole seconds.
    pub fn is_settled(&self, now: Timestamp) -> bool {
        let tick = if self.changed().subsec_nanosecond() == 0 {
            SignedDuration::from_secs(2)
        } else {
            TICK
        };
        now.duration_since(self.changed()).abs() > tick
    }

    /// Converts the entry into a node of restic's tree. A file that is not settled gets a ctime
    /// that it never had, so that the next pass reads it again.
    pub fn node(&self, is_settled: bool) -> Node {
        let kind = match self.mode & libc::S_IFMT {
            libc::S_IFDIR => NodeType::Dir,
            libc::S_IFLNK => NodeType::from_link(OsStr::from_bytes(&self.target).as_ref()),
            libc::S_IFBLK => NodeType::Dev {
                device: self.device,
            },
            libc::S_IFCHR => NodeType::Chardev {
                device: self.device,
            },
            libc::S_IFIFO => NodeType::Fifo,
            _ => NodeType::File,
        };
        // `rustic_core` does not export the type of an attribute, so it is built through JSON.
        let attribute = |(name, value)| {
            serde_json::from_value(json!({"name": name, "value": STANDARD.encode(value)}))
        };
        let metadata = Metadata {
            mode: Some(modes::to_go(self.mode)),
            mtime: Some(timestamp(self.mtime)),
            atime: Some(timestamp(self.mtime)),
            ctime: Some(if is_settled {
                self.changed()
            } else {
                Timestamp::now()
            }),
            uid: Some(self.uid),
            gid: Some(self.gid),
            inode: self.inode,
            size: self.size,
            links: self.links,
            extended_attributes: self
                .attributes
                .iter()
                .map(|it| attribute(it).expect("restic's format"))
                .collect(),
            ..Metadata::default()
        };
        Node::new_node(self.path().file_name().unwrap_or_default(), kind, metadata)
    }
}
