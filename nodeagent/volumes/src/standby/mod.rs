//! The disk's side of [standby copies](keelson_volume::standby), and the two copiers of a session.
//!
//! The sender keeps a [mirror](crate::sized::mirror) of each image, and so knows which blocks have changed. That knowledge ends with
//! its process, so a session begins from the [baseline], or else by comparing checksums. The receiver changes a whole copy only through a journal. A reflink for
//! each update would take seconds once the image is fragmented.

mod baseline;
mod copies;
mod journal;
mod protocol;
mod receiver;
mod retire;
mod sender;
#[cfg(test)]
mod tests;
mod versions;

use std::io;
use std::os::unix::net::UnixStream;

use keelson_copier::frame;

use crate::sized::Images;
pub use copies::Copies;
pub use protocol::{Command, Notice, Role};
pub use retire::{hand_over, set_aside};
pub use versions::pin_version;

/// The first argument of an agent's binary that is to be one end of a session.
pub const ARGUMENT: &str = "update-standby";

/// Runs the end that the agent names. `peer` leads to the other end.
pub(crate) fn serve(images: &Images, peer: UnixStream, agent: &UnixStream) -> io::Result<()> {
    match frame::read(agent)?.0 {
        Role::Receive(members) => receiver::serve(images, members, &peer, agent),
        Role::Send(names) => sender::serve(images, names, &peer, agent)
            .or_else(|error| frame::write(agent, &Notice::Failed(error.to_string()), &[])),
    }
}
