//! A pod's directory on the node, with what outlives the agent: the pod as it was last known, and
//! [`Durable`].
//!
//! A killed agent or a power cut leaves the old version of a file or the new one. Earlier releases
//! did not sync them.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use keelson_files::damage::Failure;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::memory::Durable;

const POD: &str = "pod.json";
const STATE: &str = "state.json";

/// `<root>/pods/<uid>`
pub fn directory(root: &Path, uid: &str) -> PathBuf {
    root.join("pods").join(uid)
}

pub fn prepare(directory: &Path, pod: &Pod) -> io::Result<()> {
    let parent = directory.parent().unwrap_or(directory);
    keelson_files::Durable.create_directory(parent, keelson_files::PARENTS)?;
    // The write below syncs the directory.
    keelson_files::Volatile.create_directory(directory, 0o750)?;
    for part in ["volumes", "containers", "plugins"] {
        std::fs::create_dir_all(directory.join(part))?;
    }
    // Secrets lie below, with modes that are meant for the pod's users and not for the node's.
    std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o750))?;
    write(&directory.join(POD), pod)?;
    keelson_files::sync(parent)
}

pub fn save(directory: &Path, state: &Durable) -> io::Result<()> {
    write(&directory.join(STATE), state)
}

/// What was saved; nothing for a pod that is new to this node, or whose file is damaged (the API's
/// status then tells the restart counts).
pub fn load(directory: &Path) -> Option<Durable> {
    read(&directory.join(STATE))
}

/// The same for a caller that will write the file: one that cannot be read just now is an error.
pub(super) fn try_load(directory: &Path) -> io::Result<Option<Durable>> {
    try_read(&directory.join(STATE))
}

/// Whether the directory knows its pod.
pub(super) fn is_prepared(directory: &Path) -> bool {
    read::<Pod>(&directory.join(POD)).is_some()
}

/// The pods that have a directory, as they were when they were last written.
pub fn known_pods(root: &Path) -> io::Result<Vec<Pod>> {
    Ok(directories(root)?
        .iter()
        .filter_map(|directory| read(&directory.join(POD)))
        .collect())
}

/// The same, and the pods whose file is damaged, with nothing but their uids: enough to remove what
/// they have on the node.
pub(super) fn all_pods(root: &Path) -> io::Result<Vec<Pod>> {
    let pod = |directory: PathBuf| {
        let (file, mut unknown) = (directory.join(POD), Pod::default());
        unknown.metadata.uid = Some(directory.file_name()?.to_str()?.to_owned());
        file.exists().then(|| read(&file).unwrap_or(unknown))
    };
    Ok(directories(root)?.into_iter().filter_map(pod).collect())
}

fn directories(root: &Path) -> io::Result<Vec<PathBuf>> {
    match std::fs::read_dir(root.join("pods")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn write<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    keelson_files::Durable.write(path, &serde_json::to_vec(value)?, 0o644)
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let unread = |error: &io::Error| tracing::warn!(path = %path.display(), %error, "cannot read a pod's file");
    try_read(path).inspect_err(unread).ok().flatten()
}

fn try_read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match nodeagent_host::damage::read_json(path) {
        Ok(value) => Ok(value),
        Err(Failure::Inconclusive(error)) => Err(error),
        Err(Failure::Damaged(error)) => {
            tracing::warn!(path = %path.display(), %error, "a pod's file is damaged and is left out");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_saved_is_found_again() {
        let root = tempfile::tempdir().expect("a directory");
        let mut pod = Pod::default();
        pod.metadata.uid = Some("u-1".to_owned());
        let directory = directory(root.path(), "u-1");
        assert!(known_pods(root.path()).expect("readable").is_empty());
        prepare(&directory, &pod).expect("prepared");
        assert_eq!(load(&directory), None);
        let mut state = Durable::default();
        state
            .containers
            .entry("c".to_owned())
            .or_default()
            .restart_count = 4;
        save(&directory, &state).expect("saved");
        assert_eq!(load(&directory), Some(state));
        assert_eq!(known_pods(root.path()).expect("readable"), [pod.clone()]);
        std::fs::write(directory.join(POD), "").expect("emptied");
        assert!(!is_prepared(&directory));
        assert_eq!(all_pods(root.path()).expect("readable"), [pod]);
        std::fs::write(directory.join(STATE), "{").expect("damaged");
        assert_eq!(try_load(&directory).expect("damage is no error"), None);
        std::fs::remove_file(directory.join(STATE)).expect("removed");
        std::os::unix::fs::symlink(STATE, directory.join(STATE)).expect("a loop");
        try_load(&directory).expect_err("nothing is known of its content");
    }
}
