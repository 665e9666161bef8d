//! Whether containerd can start with the files that it has.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use keelson_files::damage::{Failure, examine};
use keelson_machine::files;
use keelson_machine::plan::containerd::{CONTENT, OVERLAYFS};
use keelson_terminal::{Error, Result};

use super::bolt;

pub(super) const METADATA: &str = "io.containerd.metadata.v1.bolt/meta.db";
const NATIVE: &str = "io.containerd.snapshotter.v1.native";
/// The files in containerd's directory that record what each database held at the last stop, keyed
/// by path. There are two copies, since a disk that damages a database may damage this record too.
const AT_STOP: [&str; 2] = ["keelson-databases.json", "keelson-databases.json.copy"];

pub enum Finding {
    Whole(BTreeMap<String, bolt::State>),
    /// containerd has them open.
    InUse,
    Damaged(String),
}

/// Records the state of the databases after containerd has ended. The record lets the next start
/// detect a changed value even in a well-formed page.
pub fn note_stop(root: &Path) -> Result<()> {
    let Ok(Finding::Whole(states)) = check(root) else {
        return Ok(());
    };
    let json = serde_json::to_vec(&states).expect("always JSON");
    AT_STOP
        .iter()
        .try_for_each(|name| files::write(&root.join(name), &json, 0o600))
}

fn at_stop(root: &Path) -> BTreeMap<String, bolt::State> {
    let read = |name: &&str| files::json(&root.join(name));
    AT_STOP.iter().find_map(read).unwrap_or_default()
}

/// The paths below containerd's directory at which it may have databases.
pub fn names(root: &Path) -> Vec<String> {
    let mut snapshotters = files::names(root);
    snapshotters.retain(|name| name.starts_with("io.containerd.snapshotter.") && name != OVERLAYFS);
    snapshotters.push(OVERLAYFS.to_owned());
    [METADATA.to_owned()]
        .into_iter()
        .chain(
            snapshotters
                .iter()
                .map(|name| format!("{name}/metadata.db")),
        )
        .collect()
}

/// An error is no evidence of damage: containerd has to wait.
pub fn check(root: &Path) -> Result<Finding> {
    refuse_missing_disk(root)?;
    let at_stop = at_stop(root);
    // The locks stay to the end, and keep containerd from starting.
    let (mut states, mut locked) = (BTreeMap::new(), Vec::new());
    for name in names(root) {
        let path = root.join(&name);
        match examine(|| read(&path, at_stop.get(&name))) {
            Ok(Some((file, state))) => {
                states.insert(name, state);
                locked.push(file);
            }
            Ok(None) => {}
            Err(Failure::Damaged(why)) => {
                return Ok(Finding::Damaged(format!(
                    "{} is damaged: {why}",
                    path.display()
                )));
            }
            Err(Failure::Inconclusive(error)) if error.kind() == ErrorKind::WouldBlock => {
                return Ok(Finding::InUse);
            }
            Err(Failure::Inconclusive(error)) => {
                return Err(Error::file("read", &path, error)
                    .hint("mend that, or type `keelson images reset`"));
            }
        }
    }
    Ok(Finding::Whole(states))
}

/// `None` for one that has never been there, or has a later format.
fn read(path: &Path, at_stop: Option<&bolt::State>) -> io::Result<Option<(File, bolt::State)>> {
    let wrong = |why| Err(io::Error::new(ErrorKind::InvalidData, why));
    let file = match File::open(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return if at_stop.is_some() {
                wrong("it is missing")
            } else {
                Ok(None)
            };
        }
        opened => opened?,
    };
    file.try_lock_shared()?;
    let Some(state) = bolt::check(&file)? else {
        return Ok(None);
    };
    // After a later transaction the note says nothing.
    if at_stop.is_some_and(|before| state.transaction <= before.transaction && state != *before) {
        return wrong("it does not hold what it did when containerd stopped");
    }
    Ok(Some((file, state)))
}

pub fn has_database(root: &Path, snapshotter: &str) -> bool {
    root.join(snapshotter).join("metadata.db").exists()
}

/// containerd leaves none of these directories empty once it has used them, so an empty one is a
/// mount point without its disk.
pub fn refuse_missing_disk(root: &Path) -> Result<()> {
    let has_started = root.join(METADATA).exists();
    let (has_overlays, has_copies) = (has_database(root, OVERLAYFS), has_database(root, NATIVE));
    // A snapshotter that the disk cannot serve leaves its directory empty.
    let used = [
        (OVERLAYFS, has_started && !has_copies),
        (NATIVE, has_started && !has_overlays),
        (CONTENT, has_overlays || has_copies),
    ];
    let used = used
        .into_iter()
        .filter(|(_, is_used)| *is_used)
        .map(|(name, _)| root.join(name));
    let mut empty = used
        .filter(|path| path.is_dir() && files::names(path).iter().all(|name| name == "lost+found"));
    let mut all = [root.to_owned()].into_iter().chain(files::entries(root));
    let dangling = all.find(|path| path.is_symlink() && !path.exists());
    let Some(missing) = dangling.or_else(|| empty.next()) else {
        return Ok(());
    };
    Err(Error::new(format!(
        "containerd waits for the disk of {}, which has none of its files",
        missing.display()
    ))
    .hint("mount that disk; if its files are gone for good, type `keelson images reset`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_read_and_is_wrong_is_damage() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let (root, state) = (
            root.path(),
            bolt::State {
                transaction: 1,
                sha256: String::new(),
            },
        );
        let (metadata, snapshotter) = (root.join(METADATA), root.join(OVERLAYFS));
        assert!(matches!(check(root), Ok(Finding::Whole(_))));

        let at_stop = BTreeMap::from([(format!("{OVERLAYFS}/metadata.db"), state)]);
        std::fs::write(root.join(AT_STOP[0]), "{")?;
        std::fs::write(root.join(AT_STOP[1]), serde_json::to_vec(&at_stop)?)?;
        assert!(matches!(check(root), Ok(Finding::Damaged(why)) if why.contains("missing")));

        std::fs::create_dir_all(&metadata)?;
        assert!(
            check(root).is_err_and(|error| error.to_string().contains("images reset")),
            "it cannot be read"
        );

        std::fs::remove_dir(&metadata)?;
        std::fs::write(&metadata, "")?;
        assert!(matches!(check(root), Ok(Finding::Damaged(why)) if why.contains("meta.db")));

        std::os::unix::fs::symlink(root.join("disk"), &snapshotter)?;
        assert!(check(root).is_err_and(|error| error.to_string().contains("waits for the disk")));
        std::fs::create_dir(root.join("disk"))?;
        assert!(check(root).is_err_and(|error| error.to_string().contains("waits for the disk")));
        Ok(())
    }
}
