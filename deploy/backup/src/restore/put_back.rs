//! The part of a restore that puts back the manifests and the files outside the configuration
//! directory.
//!
//! It writes over nothing. Such a file may be the machine's own, or another cluster's, so one that
//! differs stays, and the backup's is laid aside.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Flags, Layout};
use keelson_machine::files;
use keelson_membership::keys;
use keelson_terminal::{Error, Result, say};

use crate::archive::{self, ELSEWHERE};
use crate::{Index, Missing, contents, snapshot, verify};

const MAX_LINKS: usize = 16;

/// `backup` is unpacked, and `cluster` is its own. It can be repeated.
pub fn put_back(layout: &Layout, backup: &Layout, cluster: &mut Cluster) -> Result<()> {
    let index = Index::of_unpacked(backup.root())?;
    let trees = [
        (backup.manifests(), layout.manifests()),
        (backup.root().join(ELSEWHERE), PathBuf::from("/")),
    ];
    let trees: Vec<_> = trees
        .into_iter()
        .filter(|(held, _)| held.symlink_metadata().is_ok())
        .collect();
    trees
        .iter()
        .try_for_each(|(held, _)| verify::require_plain_files(held))?;
    refuse_other_keys(backup, cluster)?;
    trees
        .iter()
        .try_for_each(|(held, path)| put_tree(layout, held, path))?;
    for Missing { path, reason } in verify::missing(cluster, index.as_ref()) {
        if !Path::new(&path).exists() {
            say!("Warning: {path} is neither on this machine nor in the backup ({reason}).");
        }
    }
    if let Some(index) = index {
        if index.may_be_stale {
            say!(
                "Warning: the backup was taken without a quorum, and may lack acknowledged writes."
            );
        }
        rebase(
            cluster,
            &Layout::new(index.root).configuration(),
            &layout.configuration(),
        );
    }
    Ok(())
}

/// With the machine's own EncryptionConfiguration, the cluster might start and serve no Secret.
fn refuse_other_keys(backup: &Layout, cluster: &Cluster) -> Result<()> {
    let Some(path) = keys::users_configuration(cluster).map(Path::new) else {
        return Ok(());
    };
    let held = backup.root().join(contents::elsewhere(path));
    if !held.is_file() || !path.exists() || is_same(&held, path) {
        return Ok(());
    }
    let file = backup.root().join(archive::SNAPSHOT);
    verify::decrypt(&file, &snapshot::summary(&file)?, path)
        .map(drop)
        .map_err(|error| {
            Error::new(format!(
                "{} differs from the backup's, and does not open its Secrets",
                path.display()
            ))
            .listing(vec![error.to_string()])
            .hint("move that file away, and type the command again")
        })
}

fn is_same(held: &Path, path: &Path) -> bool {
    let length = |file: &Path| {
        file.metadata()
            .ok()
            .filter(|file| file.is_file())
            .map(|file| file.len())
    };
    length(held) == length(path) && std::fs::read(held).ok() == std::fs::read(path).ok()
}

fn put_tree(layout: &Layout, held: &Path, path: &Path) -> Result<()> {
    // The restore brings that directory back whole.
    if path.starts_with(contents::normalized(&layout.configuration())) {
        return Ok(());
    }
    let unreadable = |error| Error::file("read", held, error);
    if held.is_dir() {
        // If it cannot be made, each of its files says so.
        let _ = files::directory(&target_of(path), 0o755);
        let mut entries = std::fs::read_dir(held).map_err(unreadable)?;
        return entries.try_for_each(|entry| {
            let name = entry.map_err(unreadable)?.file_name();
            put_tree(layout, &held.join(&name), &path.join(&name))
        });
    }
    // The directories that kept others from it are not restored.
    let mode = held.metadata().map_err(unreadable)?.mode() & 0o700 | 0o600;
    let obstacle = match path.exists() {
        true if is_same(held, path) => return Ok(()),
        true => format!("{} differs from the backup's, and stays", path.display()),
        false => match files::copy(held, &target_of(path), mode) {
            Ok(()) => {
                say!("Put back {}.", path.display());
                return Ok(());
            }
            Err(error) => error.to_string(),
        },
    };
    let aside = layout
        .state()
        .join("restored")
        .join(contents::elsewhere(path));
    files::directory(&layout.state().join("restored"), 0o700)?;
    files::copy(held, &aside, mode)?;
    say!(
        "Warning: {obstacle}. The backup's is in {}.",
        aside.display()
    );
    Ok(())
}

/// A link that leads nowhere stays, and gets its file.
fn target_of(path: &Path) -> PathBuf {
    let steps = std::iter::successors(Some(path.to_owned()), |link| {
        Some(link.with_file_name(link.read_link().ok()?))
    });
    steps.take(MAX_LINKS).last().expect("there is a first")
}

/// Lets the flags follow the configuration directory to another root.
fn rebase(cluster: &mut Cluster, from: &Path, to: &Path) {
    let moved = |path: &Path| {
        path.strip_prefix(from)
            .map_or_else(|_| path.to_owned(), |below| to.join(below))
    };
    let flag = |flag: &str| match flag.split_once('=') {
        Some((name, value)) if Path::new(value).starts_with(from) => {
            format!("{name}={}", moved(value.as_ref()).display())
        }
        _ => flag.to_owned(),
    };
    let all = |flags: &mut Flags| {
        flags
            .values_mut()
            .flatten()
            .for_each(|own| *own = flag(own))
    };
    all(&mut cluster.extra_flags);
    if let Some(settings) = &mut cluster.settings {
        all(&mut settings.given);
        settings.digests = settings
            .digests
            .iter()
            .map(|(own, digest)| (flag(own), digest.clone()))
            .collect();
        settings.file = settings.file.as_deref().map(moved);
    }
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;

    use super::*;

    #[test]
    fn files_come_back_and_none_is_written_over() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let at = |path: &str| root.path().join(path);
        let (layout, backup) = (Layout::new(at("new")), Layout::new(at("backup")));
        let write = |path: PathBuf, text: &str| files::write(&path, text.as_bytes(), 0o644);
        for name in ["a/lost", "edited", "link"] {
            write(backup.root().join(contents::elsewhere(&at(name))), "then")?;
        }
        write(backup.manifests().join("app.yaml"), "then")?;
        write(
            backup.root().join("backup.json"),
            r#"{"format":2,"root":"/old"}"#,
        )?;
        write(at("edited"), "now")?;
        std::os::unix::fs::symlink("target", at("link")).expect("a link");
        let mut cluster = Cluster::new(0, Network::Host, 1, 1, PathBuf::new());
        let flags = [
            "--a-file=/old/etc/keelson/a",
            "--b-file=/old/etc/keelson.d/b",
        ]
        .map(str::to_owned);
        cluster
            .extra_flags
            .insert("apiserver".into(), flags.to_vec());

        for _ in 0..2 {
            put_back(&layout, &backup, &mut cluster)?;
        }
        let aside = layout
            .state()
            .join("restored")
            .join(contents::elsewhere(&at("edited")));
        for file in [
            at("a/lost"),
            at("target"),
            layout.manifests().join("app.yaml"),
            aside,
        ] {
            assert_eq!(files::text(&file)?, "then");
            assert_eq!(file.metadata().expect("there").mode() & 0o777, 0o600);
        }
        assert_eq!(files::text(&at("edited"))?, "now");
        let moved = format!("--a-file={}", layout.configuration().join("a").display());
        assert_eq!(cluster.extra_flags["apiserver"], [moved, flags[1].clone()]);
        Ok(())
    }
}
