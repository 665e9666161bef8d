//! Reads a snapshot. Another node may have written it, so its names and its content are checked.

use std::ffi::OsStr;
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;

use bytes::Bytes;
use keelson_volumes::copier::{Key, TOP};
use rustic_core::repofile::{BlobType, Node, NodeType, SnapshotFile, Tree};
use rustic_core::{DataId, Id, IndexedFullStatus, Repository, TreeId};

use super::backend::{Backend, failure};
use crate::link::Link;

/// A block of zeros, which a restore turns into a hole.
pub const ZEROS: [u8; 4096] = [0; 4096];

/// The error for a part of the repository that is lost or corrupt. Any other error may be
/// transient.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Damaged(String);

pub fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Damaged>())
}

/// Returns the line by which a damaged path of the volume is listed.
pub fn describe_damage(path: &Path, error: &io::Error) -> String {
    format!(
        "{:.1000}: {error}",
        Path::new("/").join(path).to_string_lossy()
    )
}

/// Returns the error for a failed read: [`Damaged`], unless the connection has ended, which proves
/// no damage.
fn damaged(link: &Link, why: String) -> io::Error {
    link.check()
        .err()
        .unwrap_or_else(|| io::Error::other(Damaged(why)))
}

pub struct Snapshot {
    pub id: String,
    link: Arc<Link>,
    repository: Repository<IndexedFullStatus>,
    tree: TreeId,
}

/// Fails unless `name` can only mean an entry of the directory that it is joined to.
pub fn plain_name(name: &OsStr) -> io::Result<&OsStr> {
    let is_plain = Path::new(name).file_name() == Some(name);
    if is_plain {
        Ok(name)
    } else {
        Err(io::Error::other(format!(
            "{name:?} is not the name of a file"
        )))
    }
}

/// Fails unless the names are plain, unique and sorted. A name that occurs twice could be a symlink
/// first, and then be written through.
fn check_names(entries: &[Node]) -> io::Result<()> {
    entries
        .iter()
        .try_for_each(|entry| plain_name(&entry.name()).map(drop))?;
    match entries.is_sorted_by(|one, next| one.name() < next.name()) {
        true => Ok(()),
        false => Err(io::Error::other(
            "the names in a directory of the snapshot are not unique and in order",
        )),
    }
}

impl Snapshot {
    pub fn open(link: &Arc<Link>, key: &Key, id: &str) -> io::Result<Snapshot> {
        let backend = Backend::new(link, 0);
        let repository = backend.open(key).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => error,
            _ => damaged(link, "config in its repository is damaged".to_owned()),
        })?;
        let file = repository.get_file::<SnapshotFile>(&id.parse::<Id>().map_err(failure)?.into());
        let tree = file
            .map_err(|_| damaged(link, format!("snapshots/{id} in its repository is damaged")))?
            .tree;
        // The checked index also finds the packs whose index file is lost, but fails at a damaged
        // pack that this snapshot may not need.
        let repository = repository.to_indexed_checked().or_else(|_| {
            backend.hide_damaged_indexes(key)?;
            backend
                .open(key)?
                .to_indexed_checked()
                .or_else(|_| backend.open(key)?.to_indexed().map_err(failure))
        })?;
        Ok(Snapshot {
            id: id.to_owned(),
            link: link.clone(),
            repository,
            tree,
        })
    }

    /// Returns what `path` names in the volume. Symlinks are not followed.
    pub fn find(&self, path: &str) -> io::Result<Node> {
        let below = Path::new(path)
            .components()
            .filter(|step| !matches!(step, Component::RootDir | Component::CurDir));
        let mut node = Node {
            node_type: NodeType::Dir,
            subtree: Some(self.tree),
            ..Node::default()
        };
        for name in [OsStr::new(TOP)]
            .into_iter()
            .chain(below.map(Component::as_os_str))
        {
            let found = self
                .entries(&node)?
                .into_iter()
                .find(|entry| entry.name() == name);
            node = found.ok_or_else(|| io::Error::other(format!("the volume has no {path}")))?;
        }
        Ok(node)
    }

    /// Returns the entries of a directory, and none for any other node.
    pub fn entries(&self, directory: &Node) -> io::Result<Vec<Node>> {
        let Some(tree) = directory.subtree else {
            return Ok(Vec::new());
        };
        let entries = serde_json::from_slice::<Tree>(&self.blob(*tree)?)?.nodes;
        self.link.advance(0)?;
        check_names(&entries).map(|()| entries)
    }

    pub fn data(&self, id: DataId) -> io::Result<Bytes> {
        let content = self.blob(*id)?;
        self.link.advance(content.len()).map(|()| content)
    }

    fn blob(&self, id: Id) -> io::Result<Bytes> {
        // `rustic_core` may store a file and a directory listing with the same bytes only once, as
        // either type.
        let found = match self.repository.get_index_entry(&DataId::from(id)) {
            Ok(entry) => Ok((BlobType::Data, entry.pack)),
            Err(_) => self
                .repository
                .get_index_entry(&TreeId::from(id))
                .map(|entry| (BlobType::Tree, entry.pack)),
        };
        let (kind, pack) = found
            .map_err(|_| damaged(&self.link, format!("the repository has lost the blob {id}")))?;
        let content = self.repository.get_blob_cached(&id.into(), kind).ok();
        let content = content
            .filter(|content| id.blob_matches_reader(content.len() as u64, &mut &content[..]));
        let why = || {
            format!(
                "data/{0:.2}/{0} in its repository is damaged",
                pack.to_hex().as_str()
            )
        };
        content.ok_or_else(|| damaged(&self.link, why()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leads_out_of_its_directory() {
        let check = |names: &[&str]| {
            check_names(&Vec::from_iter(names.iter().map(|name| Node {
                name: (*name).into(),
                ..Node::default()
            })))
        };
        assert!(check(&["...", "a", "b c"]).is_ok());
        for names in [
            &[""][..],
            &["."],
            &[".."],
            &["a/b"],
            &["/a"],
            &["a/"],
            &["a/."],
            &[r"a\x2fb"],
            &["a", r"\x61"],
        ] {
            assert!(check(names).is_err(), "{names:?}");
        }
    }
}
