//! The binaries from before an upgrade, which a package manager has removed by the time that
//! anybody asks for them.
//!
//! `programs/current` has hard links to those that last came up well, which costs nothing. Where no
//! link can be made, or the version made none, they are copied from the running processes.
//! `programs/previous` is what `--back` runs, and the newest of the [`generations`].

use std::path::PathBuf;
use std::process::Command;

use keelson_backup::take;
use keelson_machine::cluster::{COMPONENTS, Cluster, Layout, binary};
use keelson_machine::kept::{
    BACKUP, FORMATS, RETURNED, UNDER_WAY, formats, last_good, path_of, previous, programs,
    require_formats, returned_to,
};
use keelson_machine::plan::Facts;
use keelson_machine::processes::{Record, supervisor};
use keelson_machine::{files, plan};
use keelson_terminal::{Error, Result, say};

use super::generations;

/// Returns the names and paths of the binaries that are to run.
fn to_run(cluster: &Cluster) -> Vec<(&'static str, PathBuf)> {
    let components = COMPONENTS
        .into_iter()
        .map(|name| (name, binary(&cluster.binaries, name)));
    let components = components.filter(|(name, _)| !cluster.is_witness || *name == "raftstore");
    components
        .chain(std::env::current_exe().map(|this| ("keelson", this)))
        .collect()
}

/// After an `up` that ended well.
pub fn remember(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if returned_to(layout).is_some() {
        return Ok(());
    }
    let current = path_of(layout, "current");
    files::remove(&current)?;
    for (name, file) in to_run(cluster) {
        // Fails on another file system or a full one.
        let _ = std::fs::create_dir_all(&current)
            .and_then(|()| std::fs::hard_link(file.canonicalize()?, current.join(name)));
    }
    if previous(layout, UNDER_WAY).exists() {
        generations::settle(&programs(layout), &to_run(cluster))?;
    }
    files::remove(&previous(layout, UNDER_WAY))
}

/// Before any process is replaced. Does nothing if the binaries are those that ran.
pub async fn keep_old(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    if previous(layout, UNDER_WAY).exists() {
        return Ok(());
    }
    let processes = plan::processes(cluster, layout, facts);
    let running = |name: &str| match name {
        "keelson" => Record::of_running(layout, supervisor::NAME),
        _ => processes
            .iter()
            .filter(|it| it.is(name))
            .find_map(|it| Record::of_running(layout, &it.name)),
    };
    let (mut old, mut is_changed) = (Vec::new(), false);
    for (name, new) in to_run(cluster) {
        let link = last_good(layout, name);
        let (file, is_same) = match running(name) {
            _ if link.exists() => (link.clone(), files::stamp(&link) == files::stamp(&new)),
            Some(record) => (
                format!("/proc/{}/exe", record.pid).into(),
                record.runs(&new),
            ),
            None if name == "keelson" => return Ok(()),
            None if name == "cni-bridge" => (layout.state().join("cni/bin").join(name), true),
            // One that does not run on this machine only has to be there.
            None => (new.clone(), true),
        };
        is_changed |= !is_same;
        old.push((name, file));
    }
    if !is_changed {
        return Ok(());
    }
    let (draft, kept) = (path_of(layout, "draft"), path_of(layout, "previous"));
    files::remove(&draft)?;
    files::directory(&draft, 0o700)?;
    for (name, file) in old {
        std::fs::hard_link(&file, draft.join(name))
            .or_else(|_| files::copy(&file, &draft.join(name), 0o755))?;
        // Whoever installed it may not have.
        files::sync(&draft.join(name))?;
    }
    if cluster.is_server() && running("raftstore").is_some() {
        match take::take_as_it_is(layout).await {
            Ok(taken) => files::copy(&taken.file, &draft.join(BACKUP), 0o600)?,
            // The new version may be what mends the store.
            Err(error) => say!("Going on without a backup: {error}"),
        }
    }
    files::write(
        &draft.join(FORMATS),
        formats(layout, cluster).as_bytes(),
        0o644,
    )?;
    files::write(&draft.join(UNDER_WAY), b"", 0o644)?;
    generations::push(&programs(layout), &draft)?;
    say!(
        "The binaries are new. `keelson upgrade --back` returns to the old ones in {}.",
        kept.display()
    );
    Ok(())
}

pub fn go_back(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let Ok(then) = files::text(&previous(layout, FORMATS)) else {
        return Err(Error::new("this machine has kept no earlier binaries")
            .hint("install the version that you want, and type `keelson upgrade`"));
    };
    keelson_files::read_editable(&previous(layout, FORMATS))
        .map_err(|error| Error::file("read", &previous(layout, FORMATS), error))?;
    require_formats(layout, cluster, &then)?;
    check_flags(layout, cluster)?;
    [UNDER_WAY, RETURNED]
        .iter()
        .try_for_each(|file| files::write(&previous(layout, file), b"", 0o644))
}

/// The previous version checks the user's flags too, but only when the supervisor has already been
/// stopped for it.
fn check_flags(layout: &Layout, cluster: &Cluster) -> Result<()> {
    for (process, flags) in &cluster.extra_flags {
        let component = process.split('-').next().unwrap_or_default();
        let output = Command::new(previous(layout, component))
            .args(flags)
            .arg("--help")
            .current_dir("/")
            .output();
        if let Some(rejection) = output.ok().filter(|output| !output.status.success()) {
            return Err(Error::new(format!("the previous {component} refuses its flags"))
                .quoting(String::from_utf8_lossy(&rejection.stderr).lines().next().unwrap_or_default())
                .hint("remove the setting, apply that with `keelson up`, and type the command again"));
        }
    }
    Ok(())
}

pub fn leave(layout: &Layout) -> Result<()> {
    files::remove(&previous(layout, RETURNED))
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;
    use keelson_machine::host;
    use keelson_machine::kept::backup;

    use super::*;

    #[test]
    fn a_flag_that_the_previous_version_lacks_stops_a_rollback_before_it_begins() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let mut cluster = Cluster::new(1, Network::Host, 1, 1, root.path().join("bin"));
        files::write(
            &previous(&layout, FORMATS),
            formats(&layout, &cluster).as_bytes(),
            0o644,
        )?;
        files::write(
            &previous(&layout, "nodeagent"),
            b"#!/bin/sh\ntest $1 = --old",
            0o755,
        )?;
        for (flag, is_known) in [("--new", false), ("--old", true)] {
            cluster
                .extra_flags
                .insert("nodeagent-node-1".to_owned(), vec![flag.to_owned()]);
            assert_eq!(go_back(&layout, &cluster).is_ok(), is_known);
            assert_eq!(returned_to(&layout).is_some(), is_known);
        }
        Ok(())
    }

    #[tokio::test]
    async fn a_return_to_earlier_binaries_brings_back_what_was_kept_then() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let cluster = Cluster::new(1, Network::Host, 1, 1, root.path().join("bin"));
        let facts = Facts {
            host_address: [192, 0, 2, 1].into(),
            containerd: "containerd".into(),
        };
        // Each step has the version that is installed, whether it comes up, and the step whose
        // backup is kept afterwards.
        let steps = [
            ("1", true, None),
            ("undone", true, Some(1)),
            ("1", true, Some(1)),
            ("2", true, Some(3)),
            ("broken", false, Some(4)),
            ("2", true, Some(3)),
            ("harmful", true, Some(6)),
            ("2", true, Some(3)),
        ];
        for (step, (version, comes_up, expected)) in steps.into_iter().enumerate() {
            for name in COMPONENTS {
                files::write(&cluster.binaries.join(name), version.as_bytes(), 0o755)?;
            }
            keep_old(&layout, &cluster, &facts).await?;
            if step > 0 && !backup(&layout).exists() {
                files::write(&backup(&layout), step.to_string().as_bytes(), 0o600)?;
            }
            if comes_up {
                remember(&layout, &cluster)?;
                // The test's own binary may be on another file system.
                let (this, link) = (host::this_binary()?, last_good(&layout, "keelson"));
                files::remove(&link)?;
                std::os::unix::fs::symlink(this, link).expect("a link");
            }
            assert_eq!(
                files::text(&backup(&layout)).ok(),
                expected.map(|step: usize| step.to_string()),
                "step {step}"
            );
        }
        assert_eq!(files::text(&previous(&layout, "apiserver"))?, "1");
        assert_eq!(files::names(&programs(&layout)), ["current", "previous"]);
        Ok(())
    }

    #[tokio::test]
    async fn the_last_good_binaries_are_kept_until_the_format_changes() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let cluster = Cluster::new(1, Network::Host, 1, 1, root.path().join("bin"));
        let facts = Facts {
            host_address: [192, 0, 2, 1].into(),
            containerd: "containerd".into(),
        };
        let write = |path: PathBuf, text: &str| files::write(&path, text.as_bytes(), 0o644);
        let install = |version| {
            COMPONENTS
                .iter()
                .try_for_each(|name| write(cluster.binaries.join(name), version))
        };
        install("good")?;
        remember(&layout, &cluster)?;
        assert!(go_back(&layout, &cluster).is_err());
        write(path_of(&layout, "current").join("keelson"), "good")?;
        for version in ["broken", "broken too"] {
            install(version)?;
            keep_old(&layout, &cluster, &facts).await?;
            assert_eq!(files::text(&previous(&layout, "apiserver"))?, "good");
        }
        go_back(&layout, &cluster)?;
        leave(&layout)?;
        write(
            layout.store("member-1").join("member.json"),
            r#"{"format":5}"#,
        )?;
        assert!(
            go_back(&layout, &cluster).is_err_and(|error| error.to_string().contains("store 5"))
        );
        assert_eq!(returned_to(&layout), None);
        Ok(())
    }
}
