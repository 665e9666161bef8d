//! A volume that stays empty while its container writes elsewhere, or that hides files of the
//! image. All of it blocks.

use std::io;
use std::path::{Path, PathBuf};

use nodeagent_host::untrusted::{Handle, Mounts, walk};
use nodeagent_runtime::RootFs;

/// Entries of a container's own layer, and of a directory in its image.
const MAX_ENTRIES: usize = 1000;
/// Nobody expects what is written here to last.
const SCRATCH: [&str; 9] = [
    "tmp",
    "run",
    "etc",
    "usr",
    "var/tmp",
    "var/run",
    "var/log",
    "var/cache",
    "var/lib/nginx",
];

pub struct Mount {
    /// The mount path in the container.
    pub path: String,
    /// On the node.
    pub source: PathBuf,
    pub is_claim: bool,
}

/// The mount, a directory that is written instead, and whether it hides files.
pub fn misplaced(
    mounts: Vec<Mount>,
    layers: (Option<PathBuf>, RootFs),
) -> Option<(String, Option<PathBuf>, bool)> {
    let (own, image) = layers;
    mounts
        .into_iter()
        .filter(|mount| is_empty(&mount.source) && !is_scratch(Path::new(&mount.path)))
        .find_map(|mount| {
            let written = own
                .as_deref()
                .filter(|_| mount.is_claim)
                .and_then(written_directory);
            let hides_files = image
                .find(Path::new(&mount.path))
                .ok()
                .flatten()
                .is_some_and(|it| has_file(&it));
            (written.is_some() || hides_files).then_some((mount.path, written, hides_files))
        })
}

fn is_scratch(path: &Path) -> bool {
    let path = path.strip_prefix("/").unwrap_or(path);
    let is_cache = |name: &std::ffi::OsStr| name.to_string_lossy().contains("cache");
    SCRATCH
        .iter()
        .any(|start| path.starts_with(start) && !path.starts_with("usr/share"))
        || path.iter().any(is_cache)
}

fn is_empty(directory: &Path) -> bool {
    directory.read_dir().is_ok_and(|mut entries| {
        entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"))
    })
}

fn has_file(directory: &Handle) -> bool {
    let entries = directory
        .path()
        .read_dir()
        .into_iter()
        .flatten()
        .take(MAX_ENTRIES);
    directory.metadata().is_dir()
        && entries
            .flatten()
            .any(|it| it.file_type().is_ok_and(|kind| kind.is_file()))
}

fn written_directory(layer: &Path) -> Option<PathBuf> {
    let (mut found, mut left) = (None, MAX_ENTRIES);
    // An error is the only way to end a walk.
    let _ = walk(&Handle::open(layer).ok()?, Mounts::Skip, |file, path| {
        left -= 1;
        // The runtime leaves empty files where it mounts one.
        if file.metadata().is_file() && file.metadata().len() > 0 && !is_scratch(path) {
            found = path.parent().map(|parent| Path::new("/").join(parent));
        }
        if found.is_some() || left == 0 {
            Err(io::ErrorKind::Interrupted.into())
        } else {
            Ok(())
        }
    });
    found
}
