//! A machine changes only to a [release](Release) that is next to the one that it ran. Both run
//! side by side during the change.

use std::path::{Path, PathBuf};

use keelson_formats::release::Release;
use keelson_machine::cluster::Layout;
use keelson_machine::kept::{last_good, previous, returned_to};
use keelson_machine::processes::{Record, supervisor};
use keelson_machine::{files, host};
use keelson_terminal::{Error, Result};

/// Fails if the machine's last release is too far from this binary's. It changes nothing.
pub fn require_adjacent(layout: &Layout) -> Result<()> {
    let running = || {
        Record::of_running(layout, supervisor::NAME)
            .map(|it| PathBuf::from(format!("/proc/{}/exe", it.pid)))
    };
    let last = returned_to(layout)
        .or_else(running)
        .unwrap_or_else(|| last_good(layout, "keelson"));
    let Some((last, step)) = gap_to(&last) else {
        return Ok(());
    };
    let this = Release::this();
    let error = Error::new(format!(
        "this machine last ran keelson {last}, and needs {step} before it can change to {this}"
    ));
    Err(match last < this {
        true => error.hint(format!(
            "install {step} on all machines and type `keelson upgrade`, then go on from there"
        )),
        false => error.hint(format!(
            "install {last} again; `keelson upgrade --back` returns to the release before it"
        )),
    })
}

/// Fails if the kept binaries are too far from this one for it to know what they need.
pub fn require_adjacent_previous(layout: &Layout) -> Result<()> {
    let Some((kept, step)) = gap_to(&previous(layout, "keelson")) else {
        return Ok(());
    };
    Err(Error::new(format!(
        "keelson {} cannot return to {kept} in one step",
        Release::this()
    ))
    .hint(format!("install {step}, and type the command again")))
}

/// Returns the release of a `keelson` binary and the step between, if it does not mix with this
/// one. A binary that is missing or does not run is no obstacle, since the upgrade may be what
/// mends it.
fn gap_to(keelson: &Path) -> Option<(Release, Release)> {
    if host::this_binary().is_ok_and(|this| files::stamp(&this) == files::stamp(keelson)) {
        return None;
    }
    let release = Release::of_binary(&host::printed(keelson, "--version"))?;
    Some((release, release.step_between(Release::this())?))
}

#[cfg(test)]
mod tests {
    use keelson_machine::kept::RETURNED;

    use super::*;

    fn install(path: &Path, version: &str) -> Result<()> {
        files::write(
            path,
            format!("#!/bin/sh\necho 'keelson {version} (commit 1a2b3c4d)'").as_bytes(),
            0o755,
        )
    }

    #[test]
    fn no_release_is_skipped() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        require_adjacent(&layout)?;
        install(&last_good(&layout, "keelson"), "0.6.0")?;
        assert!(
            require_adjacent(&layout)
                .is_err_and(|error| error.to_string().contains("keelson 0.6.0, and needs 0.7.0"))
        );
        install(
            &last_good(&layout, "keelson"),
            &Release::this().next().to_string(),
        )?;
        require_adjacent(&layout)?;

        install(&previous(&layout, "keelson"), "0.6.0")?;
        assert!(require_adjacent_previous(&layout).is_err());
        require_adjacent(&layout)?;
        files::write(&previous(&layout, RETURNED), b"", 0o644)?;
        assert!(require_adjacent(&layout).is_err());
        Ok(())
    }
}
