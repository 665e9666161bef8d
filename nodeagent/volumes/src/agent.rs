//! The requests of a copier to the agent that has started it, which knows the pods. They are frames
//! on the copier's standard input.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use keelson_volumes::copier::frame;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::freezer::{Freezer, while_frozen};

/// A request to the agent. The reply is a `Result` whose error is a text.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Reserves the pods of these volumes for this backup, and runs their pre hooks. Returns
    /// whether a hook has run. A hand-made volume is given by its absolute path, and any other by
    /// its name.
    Begin(Vec<String>),
    /// Reserves the pods of these volumes without running hooks, for a snapshot.
    Hold(Vec<String>),
    /// Returns the pods' [freezers](crate::freezer). The agent stops probing them, and thaws them
    /// after this time at the latest.
    Pause(Duration),
    /// Resumes the pods' probes, and runs their post hooks.
    End,
    /// Reports that a volume's directory has been restored, since pods may be waiting for it.
    Restored,
}

pub(crate) fn ask<T: DeserializeOwned>(agent: &UnixStream, request: &Request) -> io::Result<T> {
    frame::write(agent, request, &[])?;
    frame::read::<Result<T, String>>(agent)?
        .0
        .map_err(io::Error::other)
}

/// Runs `work` while the reserved pods are paused, and gives it the deadline of the pause. Returns
/// its result and the length of the pause.
pub(crate) fn while_paused<T>(
    agent: &UnixStream,
    max_pause: Duration,
    work: impl FnOnce(Instant) -> io::Result<T>,
) -> io::Result<(T, Duration)> {
    // This deadline comes before the agent's own.
    let deadline = Instant::now() + max_pause;
    let freezers: Vec<Freezer> = ask(agent, &Request::Pause(max_pause))?;
    let started = Instant::now();
    while_frozen(&freezers, deadline, || {
        Ok((work(deadline)?, started.elapsed()))
    })
}
