//! What a reset takes from containerd stays on its disk until the replacement has proved itself,
//! room permitting.

use std::path::{Path, PathBuf};

use keelson_machine::files;
use keelson_machine::host::Table;
use keelson_terminal::Result;

const NAME: &str = "keelson-set-aside";
/// A plugin's directory may have a disk of its own, and so may its `snapshots` or `blobs`.
const DEPTH: usize = 2;

/// Empties `root` but for `kept`. Mount points and links stay, so that containerd goes on using
/// their disks. May be repeated.
pub fn set_aside(root: &Path, kept: &Path) -> Result<()> {
    move_entries(root, kept, &Table::read()?, DEPTH)
}

fn move_entries(directory: &Path, kept: &Path, mounts: &Table, depth: usize) -> Result<()> {
    let aside = directory.join(NAME);
    let is_link = |path: &Path| path.is_symlink() && path.is_dir();
    let has_room = files::directory(&aside, 0o700).is_ok();
    for entry in files::entries(directory) {
        if entry == aside || entry == kept || entry.ends_with("lost+found") {
            continue;
        }
        let has_link = depth > 1 && files::entries(&entry).iter().any(|inner| is_link(inner));
        if mounts.within(&entry).next().is_some() || (depth > 0 && (is_link(&entry) || has_link)) {
            move_entries(&entry, kept, mounts, depth.saturating_sub(1))?;
        } else if has_room {
            let target = aside.join(entry.file_name().unwrap_or_default());
            files::remove(&target)?;
            // Not `files::rename`, whose sync would fail for a file that cannot be read.
            let moved = keelson_files::Volatile.rename(&entry, &target);
            moved.or_else(|_| files::remove(&entry))?;
        } else {
            files::remove(&entry)?;
        }
    }
    files::sync(directory)
}

/// The directories with what was set aside, that of `root` last.
pub fn directories(root: &Path) -> Vec<PathBuf> {
    if !root.join(NAME).exists() {
        return Vec::new();
    }
    let below = |directory: &PathBuf| {
        files::entries(directory)
            .into_iter()
            .filter(|entry| !entry.ends_with(NAME))
    };
    let (mut all, mut level) = (vec![root.to_owned()], vec![root.to_owned()]);
    for _ in 0..DEPTH {
        level = level.iter().flat_map(below).collect();
        all.extend(level.iter().cloned());
    }
    all.iter()
        .rev()
        .map(|directory| directory.join(NAME))
        .filter(|aside| aside.exists())
        .collect()
}

/// Removes all if one of their disks is short of room. Agents remove images when less than 15 % are
/// free.
pub fn make_room(root: &Path) -> Result<()> {
    let is_short = |aside: &PathBuf| {
        nix::sys::statvfs::statvfs(aside).is_ok_and(|disk| {
            disk.blocks_available() < disk.blocks() / 5 || disk.files_available() < disk.files() / 5
        })
    };
    if directories(root).iter().any(is_short) {
        remove(root)
    } else {
        Ok(())
    }
}

pub fn remove(root: &Path) -> Result<()> {
    directories(root)
        .iter()
        .try_for_each(|aside| files::remove(aside))
}

#[cfg(test)]
mod tests {
    use keelson_machine::testing::in_a_namespace;

    use super::*;

    #[test]
    fn files_stay_on_their_disks_until_room_is_short() {
        in_a_namespace(|layout, shell| {
            let root = layout.root().join("root");
            shell(
                "mkdir -p root/plain root/mounted root/kept big; ln -s $PWD/big root/linked
                mount -t tmpfs -o size=1m none root/mounted; touch root/plain/a root/mounted/b root/linked/c",
            );
            for _ in 0..2 {
                set_aside(&root, &root.join("kept"))
                    .and_then(|()| make_room(&root))
                    .expect("set aside");
                shell(&format!(
                    "ls root/{NAME}/plain/a root/mounted/{NAME}/b root/linked/{NAME}/c root/kept >/dev/null"
                ));
                shell("test ! -e root/plain -a ! -e root/mounted/b -a ! -e big/c");
            }
            shell("head -c 900k /dev/zero >root/mounted/new");
            make_room(&root).expect("removed");
            shell(&format!(
                "test -L root/linked -a -e root/mounted/new; test -z \"$(find . -name {NAME})\""
            ));
        });
    }
}
