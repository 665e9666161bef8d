//! `keelson boot`, which the systemd unit runs.

use std::fs::File;
use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::processes::supervisor;
use keelson_machine::processes::supervisor::{IN_UNIT, PAUSE, appeared, is_running, spawn};
use keelson_machine::{files, host};
use keelson_membership::duplicate;
use keelson_terminal::{Error, Result};
use nix::fcntl::{Flock, FlockArg};

/// What the unit runs; `keelson` is another version's, if that is to run. Succeeds if it leaves a
/// supervisor behind, even if the cluster is not well yet: other servers may come much later.
pub fn boot(layout: &Layout, keelson: Option<PathBuf>) -> Result<()> {
    let binary = keelson.map_or_else(host::this_binary, Ok)?;
    let is_free = File::open(layout.configuration())
        .is_ok_and(|it| Flock::lock(it, FlockArg::LockExclusiveNonblock).is_ok());
    if is_free {
        let mut up = supervisor::command(&binary);
        up.args(["up", "--root"])
            .arg(layout.root())
            .env(IN_UNIT, "1");
        let failed = |error| Error::file("run", &binary, error);
        // A mistake in the configuration file must not keep the machine's pods from starting.
        if !up.status().map_err(failed)?.success() && !is_running(layout) {
            duplicate::refuse(layout)?;
            up.env(supervisor::STORED_SETTINGS, "1")
                .status()
                .map_err(failed)?;
        }
    } else {
        // An `up` or a `join` has prepared everything and waits for the supervisor.
        spawn(layout, &binary)?;
    }
    let record = appeared(layout, || std::thread::sleep(PAUSE))?;
    files::write_volatile(
        &layout.supervisor_pid(),
        record.pid.to_string().as_bytes(),
        0o644,
    )
}
