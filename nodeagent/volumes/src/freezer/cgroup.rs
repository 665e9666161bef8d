//! The cgroup freezer, in cgroup v1 and v2.

use std::io;
use std::path::Path;

const VERSION_ONE: &str = "freezer.state";

pub fn set(directory: &Path, is_frozen: bool) -> io::Result<()> {
    let (file, value) = match directory.join(VERSION_ONE).exists() {
        true => (VERSION_ONE, if is_frozen { "FROZEN" } else { "THAWED" }),
        false => ("cgroup.freeze", if is_frozen { "1" } else { "0" }),
    };
    keelson_files::overwrite(directory.join(file), value)
}

/// Returns true once no process of the cgroup can run.
pub fn is_still(directory: &Path) -> io::Result<bool> {
    let is_version_one = directory.join(VERSION_ONE).exists();
    let (file, line) = if is_version_one {
        (VERSION_ONE, "FROZEN")
    } else {
        ("cgroup.events", "frozen 1")
    };
    Ok(std::fs::read_to_string(directory.join(file))?
        .lines()
        .any(|it| it == line))
}
