//! Reads all that a restore would read, to find the damaged files and the room that the others
//! take.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::Path;

use keelson_volumes::copier::{Size, Survey};
use rustic_core::repofile::Node;
use rustic_core::{DataId, TreeId};

use super::snapshot::{Snapshot, ZEROS, describe_damage, is_damage};
use crate::untrusted::{MAX_DEPTH, TooDeep};

/// A link's target and extended attributes up to about this length fit into the inode.
const INLINE_BYTES: usize = 60;

/// Returns the space that a restored file takes. `content_bytes` is its content without holes.
pub fn size_on_disk(node: &Node, content_bytes: u64) -> Size {
    let attributes = node.meta.extended_attributes.iter();
    let attribute_bytes: usize = attributes
        .map(|it| it.name.len() + it.value.as_ref().map_or(0, Vec::len))
        .sum();
    let target_bytes = if node.is_symlink() {
        node.node_type.to_link().as_os_str().len()
    } else {
        0
    };
    let in_blocks = [attribute_bytes, target_bytes]
        .into_iter()
        .filter(|bytes| *bytes > INLINE_BYTES);
    let extra: usize = in_blocks
        .map(|bytes| bytes.next_multiple_of(ZEROS.len()))
        .sum();
    // A directory takes at least one block.
    Size::of_file(
        content_bytes
            .max(node.is_dir().into())
            .saturating_add(extra as u64),
    )
}

pub fn survey(open: impl FnOnce() -> io::Result<Snapshot>, path: &str) -> io::Result<Survey> {
    let mut surveyor = Surveyor::default();
    let visited = open()
        .and_then(|snapshot| surveyor.visit(&snapshot, &snapshot.find(path)?, path.as_ref(), 0));
    surveyor
        .tolerate_damage(path.as_ref(), visited)
        .map(|()| surveyor.found)
}

#[derive(Default)]
struct Surveyor {
    found: Survey,
    /// For each blob that has been read, its bytes without holes.
    stored_bytes: HashMap<DataId, u64>,
    /// The inodes of the files with hard links that have been counted.
    linked: HashSet<u64>,
    /// The visited trees that have subdirectories. Each is entered only once, because repeated
    /// trees could stand for a nearly endless one.
    branches: HashSet<Option<TreeId>>,
}

impl Surveyor {
    fn visit(
        &mut self,
        snapshot: &Snapshot,
        node: &Node,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        if node.is_dir() && depth > MAX_DEPTH {
            return Err(io::Error::other(TooDeep));
        }
        let mut bytes = 0;
        for id in node.content.iter().flatten() {
            if !self.stored_bytes.contains_key(id) {
                let content = snapshot.data(*id)?;
                let blocks = content.chunks(ZEROS.len()).filter(|block| *block != ZEROS);
                self.stored_bytes
                    .insert(*id, blocks.map(|block| block.len() as u64).sum());
            }
            bytes += self.stored_bytes[id];
        }
        if node.is_dir() || node.meta.links <= 1 || self.linked.insert(node.meta.inode) {
            self.found.size = self.found.size.plus(size_on_disk(node, bytes));
        }
        let entries = snapshot.entries(node)?;
        if entries.iter().any(Node::is_dir) && !self.branches.insert(node.subtree) {
            return Ok(());
        }
        for entry in entries {
            let path = path.join(entry.name());
            let visited = self.visit(snapshot, &entry, &path, depth + 1);
            self.tolerate_damage(&path, visited)?;
        }
        Ok(())
    }

    fn tolerate_damage(&mut self, path: &Path, outcome: io::Result<()>) -> io::Result<()> {
        match outcome {
            Err(error) if is_damage(&error) => {
                self.found.damage.note(describe_damage(path, &error))
            }
            outcome => outcome?,
        }
        Ok(())
    }
}
