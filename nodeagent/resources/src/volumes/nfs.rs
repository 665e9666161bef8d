//! nfs: a directory of another machine, mounted by the system's own `mount` with its helper for
//! NFS.

use std::path::Path;
use std::process::Command;

use super::{Failure, Problem, tmpfs};

/// How long `mount` may run before it is killed. The NFS helper gives up on an unreachable server
/// sooner, after two minutes (`retry` in nfs(5)), and says why.
const MOUNT_TIMEOUT_SECONDS: u32 = 180;

/// Mounts `server:export` at `path` unless something is mounted there already. Blocks.
pub fn ensure(
    path: &Path,
    server: &str,
    export: &str,
    read_only: bool,
    options: &[String],
) -> Result<(), Problem> {
    std::fs::create_dir_all(path).map_err(Failure::at("make", path))?;
    if tmpfs::is_mount_point(path).map_err(Failure::at("stat", path))? {
        return Ok(());
    }
    run_mount(
        &arguments(path, server, export, read_only, options),
        MOUNT_TIMEOUT_SECONDS,
    )
    .map_err(Problem::Refused)
}

/// Runs `mount`, and kills it after so many seconds. A thread that waited for a server in mount(2)
/// could not be ended. Blocks.
pub(super) fn run_mount(arguments: &[String], seconds: u32) -> Result<(), String> {
    // timeout(1) kills the helper too.
    let output = Command::new("timeout")
        .args(["-s", "KILL", &seconds.to_string(), "mount"])
        .args(arguments)
        .output();
    let output = output.map_err(|error| format!("cannot run mount: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(format!(
        "mount failed: {}\nMounting command: mount\nMounting arguments: {}\nOutput: {}",
        output.status,
        arguments.join(" "),
        said.trim()
    ))
}

/// Returns the arguments of `mount` for an NFS export.
pub(super) fn arguments(
    path: &Path,
    server: &str,
    export: &str,
    read_only: bool,
    options: &[String],
) -> Vec<String> {
    // An IPv6 address needs brackets, because it contains colons.
    let server = if server.contains(':') && !server.starts_with('[') {
        format!("[{server}]")
    } else {
        server.to_owned()
    };
    let mut words = vec!["-t".to_owned(), "nfs".to_owned()];
    let options: Vec<&str> = read_only
        .then_some("ro")
        .into_iter()
        .chain(options.iter().map(String::as_str))
        .collect();
    if !options.is_empty() {
        words.extend(["-o".to_owned(), options.join(",")]);
    }
    words.extend([format!("{server}:{export}"), path.display().to_string()]);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_mounts_what_the_volume_says() {
        let path = Path::new("/pod/data");
        let words = |server, read_only, options: &[&str]| {
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            arguments(path, server, "/exports", read_only, &options).join(" ")
        };
        assert_eq!(
            words("files", false, &[]),
            "-t nfs files:/exports /pod/data"
        );
        assert_eq!(
            words("fd00::1", true, &["nfsvers=4.1"]),
            "-t nfs -o ro,nfsvers=4.1 [fd00::1]:/exports /pod/data"
        );
    }
}
