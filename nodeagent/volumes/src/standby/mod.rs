//! Keeps [standby copies](keelson_volumes::standby) on disk, and runs the two copiers of an update
//! session.
//!
//! The sender keeps a [mirror](crate::sized::mirror) of each image, and so knows which blocks have
//! changed. That knowledge ends with its process, so a session begins from the [baseline], or else
//! by comparing checksums. The receiver changes a whole copy only through a journal. A reflink for
//! each update would take seconds once the image is fragmented.
//!
//! Between updates, both ends read their images and compare them. The standby's [checksums](sums)
//! tell which one is damaged.

mod baseline;
mod copies;
mod journal;
mod member;
mod protocol;
mod receiver;
mod sender;
mod step_down;
mod sums;
#[cfg(test)]
mod tests;
mod versions;

use std::io;
use std::os::unix::net::UnixStream;

pub use copies::Copies;
pub(crate) use journal::read_record;
use keelson_volumes::copier::frame;
pub use protocol::{Checked, Command, Damaged, Notice, Role};
pub use step_down::{hand_over, set_aside};
pub use versions::pin_version;

use crate::sized::Images;

/// The first argument that makes the agent's binary run as one end of a session.
pub const ARGUMENT: &str = "update-standby";

/// Runs the end of a session that the agent asks for. `peer` is the connection to the other end.
pub(crate) fn serve(images: &Images, peer: UnixStream, agent: &UnixStream) -> io::Result<()> {
    match frame::read(agent)?.0 {
        Role::Receive(members) => receiver::serve(images, members, &peer, agent),
        Role::Send(names) => sender::serve(images, names, &peer, agent)
            .or_else(|error| frame::write(agent, &Notice::Failed(error.to_string()), &[])),
    }
}
