//! A process that is killed again and again is named, also to somebody on another machine.

use keelson_harness::{Result, eventually, require};
use nix::sys::signal::Signal::{self, SIGKILL, SIGTERM};

use super::site::{Site, signal};

const STORE: &str = "raftstore-member-1";

pub fn store() -> Result<()> {
    Site::run(1, 1, |site| {
        site.up(1)?;
        for _ in 0..3 {
            end(site, "scheduler", SIGTERM)?;
        }
        end(site, STORE, SIGKILL)?;
        let status = site.until_healthy()?;
        assert!(
            status.contains("member-1 was killed by SIGKILL"),
            "{status}"
        );
        assert!(!status.contains("in an hour"), "{status}");

        for _ in 0..2 {
            end(site, STORE, SIGKILL)?;
        }
        // The API server says this, from the Node's condition.
        let cause = format!("restart on the machine of node/node-1: {STORE} was killed by SIGKILL");
        site.until_said("why", &cause)?;

        site.world.cluster.keelson("up", &[])?;
        eventually("the condition ends", || {
            let node = site.world.kubectl()?.get("node node-1")?;
            require(
                !node["status"].to_string().contains("ProcessRestarting"),
                "it holds",
            )
        })
    })
}

fn end(site: &Site, process: &str, by: Signal) -> Result<()> {
    let pid = site.world.cluster.pid_of(process)?;
    signal([pid], by);
    site.until_replaced(process, pid)
}
