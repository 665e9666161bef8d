//! Replaces this machine's binaries by a package's, and puts the previous ones back. Each step can
//! be repeated.
//!
//! Where dpkg has installed Keelson, both ways go through dpkg. The previous package is rarely
//! still on the disk, so it is built again from the installed files.
//!
//! The machine keeps the way back from the upgrade before the last one too, because the last one
//! may yet be undone.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout, binary};
use keelson_machine::{files, kept};
use keelson_membership::fleet;
use keelson_terminal::{Error, Result, in_time, retry};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::package::{self, Package, Platform};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const DPKG_INFO: &str = "/var/lib/dpkg/info";
/// An unattended upgrade may hold dpkg's lock for this long.
const DPKG_TIMEOUT: Duration = Duration::from_secs(300);
const DPKG_PAUSE: Duration = Duration::from_secs(3);
const NEW: &str = "new";
/// The names under which the previous binaries are kept: as a directory, or with `.deb` as a
/// package. Successive upgrades alternate between them.
const PREVIOUS: [&str; 2] = ["previous", "previous-2"];
const RECORD: &str = "installed.json";

/// The record of an upgrade on this machine. It exists from before the first binary is replaced
/// until the previous binaries are back.
#[derive(Serialize, Deserialize)]
struct Installed {
    upgrade: String,
    /// The stored formats before the upgrade.
    formats: String,
    /// The stamp of the new `keelson`, once the machine is healthy with it.
    stamp: Option<String>,
    #[serde(default)]
    uses_second_name: bool,
    /// The upgrade that had installed the previous binaries.
    #[serde(default)]
    earlier: Option<Box<Installed>>,
}

impl Installed {
    /// Returns the record of a new upgrade, with that of the present binaries in it.
    fn next(layout: &Layout, cluster: &Cluster, upgrade: &str) -> Installed {
        let (mut last, present) = (
            Installed::load(layout).ok(),
            files::stamp(&path_of(cluster, "keelson")),
        );
        let before_last = last.as_mut().and_then(|last| last.earlier.take());
        let earlier = last
            .map(Box::new)
            .into_iter()
            .chain(before_last)
            .find(|it| it.stamp.is_some() && it.stamp == present);
        let uses_second_name = earlier
            .as_ref()
            .is_some_and(|earlier| !earlier.uses_second_name);
        let formats = kept::formats(layout, cluster);
        Installed {
            upgrade: upgrade.to_owned(),
            formats,
            stamp: None,
            uses_second_name,
            earlier,
        }
    }

    /// Returns the paths of the previous binaries' directory and package.
    fn previous(&self, layout: &Layout) -> (PathBuf, PathBuf) {
        let directory = fleet::path(layout, PREVIOUS[usize::from(self.uses_second_name)]);
        (directory.clone(), directory.with_added_extension("deb"))
    }

    /// Replaces the machine's record by the one from before this upgrade, or removes it if there
    /// was none.
    fn save_earlier(&self, layout: &Layout) -> Result<()> {
        self.earlier.as_ref().map_or_else(
            || files::remove(&fleet::path(layout, RECORD)),
            |earlier| earlier.save(layout),
        )
    }

    fn load(layout: &Layout) -> Result<Installed> {
        files::json(&fleet::path(layout, RECORD))
            .ok_or_else(|| Error::new("the machine has kept no earlier binaries"))
    }

    fn save(&self, layout: &Layout) -> Result<()> {
        files::write(
            &fleet::path(layout, RECORD),
            &serde_json::to_vec(self).expect("texts are always JSON"),
            0o600,
        )
    }
}

/// Returns where a binary is installed.
pub fn path_of(cluster: &Cluster, name: &str) -> PathBuf {
    if name == "keelson" {
        cluster.binaries.join(name)
    } else {
        binary(&cluster.binaries, name)
    }
}

pub fn platform(cluster: &Cluster) -> Platform {
    let is_debian =
        cluster.binaries == Path::new("/").join(package::DIRECTORY) && dpkg_file("list").exists();
    Platform {
        architecture: std::env::consts::ARCH.to_owned(),
        is_debian,
    }
}

fn dpkg_file(kind: &str) -> PathBuf {
    Path::new(DPKG_INFO).join(format!("keelson.{kind}"))
}

/// Returns the last upgrade and whether it is complete, unless somebody has installed other
/// binaries since.
pub fn current(layout: &Layout, cluster: &Cluster) -> Option<(String, bool)> {
    let Installed { upgrade, stamp, .. } = Installed::load(layout).ok()?;
    (stamp.is_none() || stamp == files::stamp(&path_of(cluster, "keelson")))
        .then_some((upgrade, stamp.is_some()))
}

/// Runs a command, and returns its standard output. The error of a command that fails quotes its
/// standard error.
pub async fn run(command: &mut Command) -> Result<String> {
    let name = Path::new(command.as_std().get_program())
        .file_name()
        .unwrap_or_default()
        .display()
        .to_string();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = in_time(&format!("run {name}"), COMMAND_TIMEOUT, output).await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(
        match complaint
            .split_once("keelson: ")
            .filter(|_| name == "keelson")
        {
            // The advice in keelson's error is cut off, since it is for somebody who has typed the
            // command.
            Some((_, error)) => Error::new(
                error
                    .split("  what to do: ")
                    .next()
                    .unwrap_or(error)
                    .trim()
                    .replace("\n  |", ":"),
            ),
            None => {
                Error::new(format!("{name} has ended with {}", output.status)).quoting(&complaint)
            }
        },
    )
}

/// Unpacks and tries the new binaries, and keeps the present ones. Nothing that runs is changed.
pub async fn prepare(
    layout: &Layout,
    cluster: &Cluster,
    upgrade: &str,
    package: &Package,
) -> Result<()> {
    let new = fleet::path(layout, NEW);
    files::remove(&new)?;
    package.unpack(layout, &new)?;
    for name in package::binaries()
        .filter(|name| !cluster.is_witness || ["keelson", "raftstore"].contains(name))
    {
        // The new `keelson` must be able to resume this job after a power cut.
        let arguments: &[&str] = if name == "keelson" {
            &["fleet", "apply", "--help"]
        } else {
            &["--version"]
        };
        let tried = run(Command::new(new.join(name))
            .args(arguments)
            .env("CNI_COMMAND", "VERSION"))
        .await;
        tried.map_err(|error| Error::tried("use the package", error))?;
    }
    keep_present(layout, cluster, upgrade).await
}

async fn keep_present(layout: &Layout, cluster: &Cluster, upgrade: &str) -> Result<()> {
    let installed = Installed::next(layout, cluster, upgrade);
    let (previous, previous_package) = installed.previous(layout);
    // No record may name the files while they are replaced.
    installed.save_earlier(layout)?;
    [&previous, &previous_package]
        .into_iter()
        .try_for_each(|path| files::remove(path))?;
    if platform(cluster).is_debian {
        repack(&previous, &previous_package).await?;
    } else {
        for name in package::binaries() {
            let candidates = [kept::last_good(layout, name), path_of(cluster, name)];
            if let Some(present) = candidates.iter().find(|path| path.exists()) {
                link_or_copy(present, &previous.join(name))?;
            }
        }
    }
    installed.save(layout)
}

pub async fn install(layout: &Layout, cluster: &Cluster, package: &Package) -> Result<()> {
    replace(cluster, &package.path(layout), &fleet::path(layout, NEW)).await
}

/// Notes that the machine is healthy with the new binaries.
pub fn confirm(layout: &Layout, cluster: &Cluster) -> Result<()> {
    Installed {
        stamp: files::stamp(&path_of(cluster, "keelson")),
        ..Installed::load(layout)?
    }
    .save(layout)
}

pub async fn reinstall_previous(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let installed = Installed::load(layout)?;
    kept::require_formats(layout, cluster, &installed.formats)?;
    let (previous, previous_package) = installed.previous(layout);
    Installed {
        stamp: None,
        ..installed
    }
    .save(layout)?;
    replace(cluster, &previous_package, &previous).await
}

/// Notes that the machine is healthy with the previous binaries.
pub fn forget(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let mut installed = Installed::load(layout)?;
    // dpkg and a copy give the same binaries another stamp.
    installed
        .earlier
        .iter_mut()
        .for_each(|earlier| earlier.stamp = files::stamp(&path_of(cluster, "keelson")));
    installed.save_earlier(layout)
}

/// Removes what only a running job needs. A server keeps its packages for other machines.
pub fn clean_up(layout: &Layout, cluster: &Cluster) -> Result<()> {
    files::remove(&fleet::path(layout, NEW))?;
    if cluster.is_server() {
        Ok(())
    } else {
        files::remove(&package::directory(layout))
    }
}

async fn replace(cluster: &Cluster, debian_package: &Path, binaries: &Path) -> Result<()> {
    if !platform(cluster).is_debian {
        let mut names = files::names(binaries);
        // `keelson` is replaced last. Otherwise, after a power cut, a new `keelson` would give old
        // components flags that they lack.
        names.sort_by_key(|name| name == "keelson");
        return names
            .iter()
            .try_for_each(|name| link_or_copy(&binaries.join(name), &path_of(cluster, name)));
    }
    let attempt = async || {
        let mut dpkg = Command::new("dpkg");
        // In a process group of its own, dpkg finishes even if `keelson down` kills this job. The
        // variable is for postinst.
        dpkg.args(["--force-confold", "--install"])
            .arg(debian_package)
            .process_group(0);
        match run(dpkg.env("KEELSON_ROLLOUT", "1").env("LC_ALL", "C")).await {
            Err(error) if error.to_string().contains("locked by another process") => Err(error),
            outcome => Ok(outcome.map(drop)),
        }
    };
    retry(DPKG_TIMEOUT, DPKG_PAUSE, attempt).await?
}

/// Puts a file at `to` by a hard link, or by a copy where that fails. A link keeps the file's
/// identity, so a process that still runs the file is not restarted on the way back.
fn link_or_copy(from: &Path, to: &Path) -> Result<()> {
    if files::stamp(from) == files::stamp(to) {
        return Ok(());
    }
    let link = to.with_added_extension("new");
    to.parent()
        .into_iter()
        .try_for_each(|parent| files::directory(parent, 0o700))?;
    files::remove(&link)?;
    match from
        .canonicalize()
        .and_then(|file| std::fs::hard_link(file, &link))
    {
        Ok(()) => files::rename(&link, to),
        Err(_) => files::copy(from, to, 0o755),
    }
}

/// Builds a Debian package of what is installed, in the scratch directory `tree`.
async fn repack(tree: &Path, package: &Path) -> Result<()> {
    let control_directory = tree.join("DEBIAN");
    files::directory(&control_directory, 0o755)?;
    for path in files::text(&dpkg_file("list"))?.lines().map(Path::new) {
        let copy = tree.join(path.strip_prefix("/").unwrap_or(path));
        // `/lib` may be a link to a directory, and dpkg may be configured to leave documentation
        // out.
        match (path.metadata(), path.read_link()) {
            (Ok(found), _) if found.is_dir() => files::directory(&copy, 0o755)?,
            (_, Ok(target)) => {
                std::os::unix::fs::symlink(target, &copy)
                    .map_err(|error| Error::file("create", &copy, error))?;
            }
            (Ok(found), _) => files::copy(path, &copy, found.permissions().mode() & 0o777)?,
            (Err(_), _) => {}
        }
    }
    for script in ["preinst", "postinst", "prerm", "postrm"]
        .into_iter()
        .filter(|it| dpkg_file(it).exists())
    {
        files::copy(&dpkg_file(script), &control_directory.join(script), 0o755)?;
    }
    let listed = files::text(&dpkg_file("conffiles")).unwrap_or_default();
    let conffiles: String = listed
        .split_inclusive('\n')
        .filter(|line| Path::new(line.trim()).exists())
        .collect();
    files::write(
        &control_directory.join("conffiles"),
        conffiles.as_bytes(),
        0o644,
    )?;
    let fields = "Package Version Architecture Maintainer Installed-Size Depends Recommends Section Priority Description";
    let format: String = fields
        .split(' ')
        .map(|field| format!("{field}: ${{{field}}}\\n"))
        .collect();
    let control =
        run(Command::new("dpkg-query").args(["--showformat", &format, "--show", "keelson"]))
            .await?;
    files::write(
        &control_directory.join("control"),
        control.as_bytes(),
        0o644,
    )?;
    run(Command::new("dpkg-deb")
        .args(["-Znone", "--root-owner-group", "--build"])
        .args([tree, package]))
    .await?;
    files::sync(package)?;
    files::remove(tree)
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;

    use super::*;

    #[tokio::test]
    async fn attempts_that_go_back_leave_the_way_back_from_the_upgrade_before() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, cluster) = (
            &Layout::new(root.path()),
            &Cluster::new(1, Network::Host, 1, 1, root.path().join("bin")),
        );
        let keelson = path_of(cluster, "keelson");
        let go_back = async || {
            reinstall_previous(layout, cluster).await?;
            forget(layout, cluster)?;
            Ok::<_, Error>((files::text(&keelson)?, current(layout, cluster)))
        };
        files::write(&keelson, b"first", 0o755)?;
        for (upgrade, comes_up, stays) in [
            ("a", true, true),
            ("b", true, true),
            ("c", false, false),
            ("d", true, false),
        ] {
            // A power cut has the step repeated.
            for _ in 0..2 {
                keep_present(layout, cluster, upgrade).await?;
            }
            files::write(&keelson, upgrade.as_bytes(), 0o755)?;
            if comes_up {
                confirm(layout, cluster)?;
            }
            if !stays {
                assert_eq!(
                    go_back().await?,
                    ("b".to_owned(), Some(("b".to_owned(), true)))
                );
            }
        }
        assert_eq!(go_back().await?, ("a".to_owned(), None));
        Ok(())
    }
}
