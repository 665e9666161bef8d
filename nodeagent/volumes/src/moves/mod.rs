//! Copies a volume to another node, from one copier process to another.
//!
//! While pods run, each pass sends the blocks that have changed into a flat set of numbered files.
//! Names do not matter yet, so a rename costs nothing. When the pods have ended, a last pass
//! follows, and then the receiver builds the tree from the numbered files. The receiver never
//! compares or deletes trees. Only the sender's memory knows what the receiver has, so an
//! interrupted copy starts over.

pub(crate) mod protocol;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;
mod transit;

use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use keelson_volumes::copier::{TOP, frame};
use receiver::Room;
use sender::{Changes, Sender};
use serde::{Deserialize, Serialize};
pub(crate) use transit::UNCHECKED;
pub use transit::{Departure, Transit};

use crate::kernel::yielding;
use crate::sized::mirror::Mirror;
use crate::sized::{Images, Scratch, Slot};

/// The first argument that makes the agent's binary run as one end of a move.
pub const ARGUMENT: &str = "move-volume";

/// The task of a copier in a move, which the agent sends as the first frame.
#[derive(Serialize, Deserialize)]
pub enum Role {
    /// Copies a directory that no pod uses into an image on the same node. This role takes no
    /// [`Command`]s.
    Convert {
        name: String,
        capacity: u64,
    },
    Send {
        name: String,
        is_image: bool,
    },
    /// Receives a copy in `workspace`, which the agent removes afterwards. `reserve` is the number
    /// of bytes that must stay free on the disk.
    Receive {
        name: String,
        workspace: PathBuf,
        reserve: u64,
        is_image: bool,
    },
}

/// A command from a sender's agent. Each frame after the [`Role`] is one.
#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Sends what has changed, while pods may be writing.
    Pass,
    /// Sends the rest, and has the target keep its copy under this generation. No pod may have the
    /// volume.
    Finish(u64),
}

/// What a sender tells its agent.
#[derive(Serialize, Deserialize)]
pub enum Notice {
    /// Reports the bytes sent and to send, about once a second while the sender makes progress.
    Progress {
        sent: u64,
        total: u64,
    },
    /// The target has verified and synced all that the command has sent.
    Done,
    Failed(String),
}

/// Runs the end of a move that the agent asks for. `peer` is the connection to the other end.
pub(crate) fn serve(images: &Images, peer: UnixStream, agent: &UnixStream) -> io::Result<()> {
    let (pool, report) = (&images.pool, |sent, total| {
        frame::write(agent, &Notice::Progress { sent, total }, &[])
    });
    let outcome = match frame::read(agent)?.0 {
        Role::Receive {
            name,
            workspace,
            is_image: true,
            ..
        } => {
            return receiver::serve(&peer, &pool.create()?, &name, &workspace, Room::Pool(pool));
        }
        Role::Receive {
            name,
            workspace,
            reserve,
            ..
        } => {
            return receiver::serve(&peer, &pool.folder, &name, &workspace, Room::Disk(reserve));
        }
        Role::Send {
            name,
            is_image: false,
        } => Sender::begin(&pool.folder, &name, Changes::Files, &peer, &report)
            .and_then(|sender| obey(sender, agent)),
        Role::Send {
            name,
            is_image: true,
        } => {
            let changes = Mirror::new(images, &name)
                .map_or(Changes::Image, |mirror| Changes::Mirror(Arc::new(mirror)));
            pool.create()
                .and_then(|root| obey(Sender::begin(&root, &name, changes, &peer, &report)?, agent))
        }
        Role::Convert { name, capacity } => convert(images, &name, capacity, &report)
            .and_then(|()| frame::write(agent, &Notice::Done, &[])),
    };
    outcome.or_else(|error| frame::write(agent, &Notice::Failed(error.to_string()), &[]))
}

/// Moves a copy of a directory into a new image, which waits as [`Slot::Converted`].
fn convert(
    images: &Images,
    name: &str,
    capacity: u64,
    report: &(dyn Fn(u64, u64) -> io::Result<()> + Sync),
) -> io::Result<()> {
    let (folder, slot) = (&images.pool.folder, Slot::Converted(name.to_owned()));
    match (folder.join(name).try_exists()?, images.has_volume(name)?) {
        (true, true) => {
            return Err(io::Error::other(
                "the node has both a directory and an image of the volume",
            ));
        }
        (true, false) => images.discard(Scratch::Conversion(name))?,
        // The objects were restored from before an earlier conversion.
        (false, has_image) if has_image || images.find(&slot)?.is_some() => return Ok(()),
        (false, _) => return Err(io::Error::other("the volume's directory is missing")),
    }
    images.build(&slot, capacity, |root| {
        let (transit, (near, far)) = (Transit::new(root), UnixStream::pair()?);
        let workspace = transit.workspace();
        std::thread::scope(move |scope| {
            scope.spawn(move || receiver::serve(&far, root, TOP, &workspace, Room::Disk(0)));
            Sender::begin(folder, name, Changes::Files, &near, report)?.finish(1)
        })?;
        transit.activate(TOP, 1)
    })
}

fn obey(mut sender: Sender<'_>, agent: &UnixStream) -> io::Result<()> {
    while let Ok((command, _)) = frame::read(agent) {
        match command {
            Command::Pass => yielding(|| sender.pass())?,
            Command::Finish(generation) => sender.finish(generation)?,
        }
        frame::write(agent, &Notice::Done, &[])?;
    }
    Ok(())
}
