//! What a copier asks of the agent that has started it, in frames on its standard input. The agent knows the pods.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use keelson_copier::frame;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::freezer::{Freezer, while_frozen};

/// Each is replied to with a `Result` whose error is a text.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Takes the pods of these volumes for this backup, and runs their pre hooks. Returns whether one has run.
    Begin(Vec<String>),
    /// The same without hooks, for a snapshot.
    Hold(Vec<String>),
    /// Returns the pods' [freezers](crate::freezer). The agent stops probing them, and thaws them after this time at the latest.
    Pause(Duration),
    /// Probes the pods again, and runs their post hooks.
    End,
    /// A volume has got its directory, for which pods may be waiting.
    Restored,
}

pub(crate) fn ask<T: DeserializeOwned>(agent: &UnixStream, request: &Request) -> io::Result<T> {
    frame::write(agent, request, &[])?;
    frame::read::<Result<T, String>>(agent)?.0.map_err(io::Error::other)
}

/// Runs `work`, which gets the deadline, while the pods that were taken are paused. Also returns for how long they were.
pub(crate) fn while_paused<T>(
    agent: &UnixStream,
    max_pause: Duration,
    work: impl FnOnce(Instant) -> io::Result<T>,
) -> io::Result<(T, Duration)> {
    // This deadline comes before the agent's own.
    let deadline = Instant::now() + max_pause;
    let freezers: Vec<Freezer> = ask(agent, &Request::Pause(max_pause))?;
    let started = Instant::now();
    while_frozen(&freezers, deadline, || Ok((work(deadline)?, started.elapsed())))
}
