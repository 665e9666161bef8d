//! What holds a process up from outside does not get it replaced.

use std::path::Path;
use std::time::Duration;

use keelson_harness::{Background, Disk, FileSystem, Result, catching, program, run};
use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP};

use super::site::{Site, signal};

const SPEED: u32 = 8;

pub fn is_not_hung() -> Result<()> {
    Site::run(3, SPEED, |site| {
        let store = site.world.cluster.root().join("var/lib/keelson/store");
        let disk = Disk::format(FileSystem::Ext4, 2 << 30, &store)?;
        disk.mount()?;
        site.up(1)?;
        let containers = site.containers()?;
        suspension(site)?;
        hung_shim(site)?;
        missing_quorum(site)?;
        freeze("--freeze", &store)?;
        let outcome = catching(|| frozen_disk(site));
        freeze("--unfreeze", &store)?;
        outcome?;
        site.until_healthy()?;
        assert_eq!(site.containers()?, containers);
        Ok(())
    })
}

/// Makes a fault, and checks that no process is replaced for twice as long as it takes to replace
/// one that does hang.
fn replaces_nothing(site: &Site, fault: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut expected = site.pids()?;
    fault()?;
    for _ in 0..2 {
        signal([expected["scheduler"]], SIGSTOP);
        site.until_replaced("scheduler", expected["scheduler"])?;
        expected.insert(
            "scheduler".to_owned(),
            site.world.cluster.pid_of("scheduler")?,
        );
    }
    assert_eq!(site.pids()?, expected);
    Ok(())
}

/// As when a virtual machine is paused, the monotonic clock goes on.
fn suspension(site: &Site) -> Result<()> {
    replaces_nothing(site, || {
        signal(site.pids()?.into_values(), SIGSTOP);
        std::thread::sleep(Duration::from_secs(90) / SPEED);
        signal(site.pids()?.into_values().rev(), SIGCONT);
        Ok(())
    })
}

fn hung_shim(site: &Site) -> Result<()> {
    signal(site.shims()?, SIGSTOP);
    let _waits_for_it = site.world.kubectl()?.background("exec db-0 -- true")?;
    let outcome = replaces_nothing(site, || Ok(()));
    signal(site.shims()?, SIGCONT);
    outcome
}

fn missing_quorum(site: &Site) -> Result<()> {
    let nft = |rules: &str| -> Result<()> {
        let output = run("nft", &[rules], None)?;
        if output.succeeded() {
            Ok(())
        } else {
            Err(output.stderr.into())
        }
    };
    replaces_nothing(site, || {
        nft(
            "table ip cut { chain peers { type filter hook input priority 0; tcp dport 2479-2481 drop; }; }",
        )?;
        site.until_said("status", "no leader")
    })?;
    nft("delete table ip cut")?;
    site.until_healthy().map(drop)
}

fn frozen_disk(site: &Site) -> Result<()> {
    replaces_nothing(site, || {
        site.until_said("why", "while the process waits for a disk")
    })?;
    // A member that is killed cannot end before its write does. Not even a new supervisor may start
    // a second one.
    let (pids, cluster) = (site.pids()?, &site.world.cluster);
    signal([pids["supervisor"], pids["raftstore-member-1"]], SIGKILL);
    let (keelson, root) = (program("keelson")?, cluster.root().display());
    let start = format!(
        "until {} {} supervise --root={root}; do :; done",
        cluster.environment.join(" "),
        keelson.display()
    );
    let _starting = Background::start("sh", &["-c", &start])?;
    site.until_replaced("supervisor", pids["supervisor"])?;
    replaces_nothing(site, || Ok(()))?;
    assert_eq!(
        cluster.pid_of("raftstore-member-1")?,
        pids["raftstore-member-1"]
    );
    Ok(())
}

fn freeze(flag: &str, mount_point: &Path) -> Result<()> {
    let output = run("fsfreeze", &[flag.as_ref(), mount_point], None)?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(output.stderr.into())
    }
}
