//! The frames between the sender and the receiver, and between each and its agent.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use keelson_volumes::lineage::Lineage;
use keelson_volumes::replica::{Grant, Version};
use keelson_volumes::storage::sized::Shape;
use serde::{Deserialize, Serialize};

use crate::extents;
use crate::kernel::drop_cache;
use crate::moves::protocol::Checksummer;

/// Images are compared and sent in pieces of at most this size.
pub const PIECE_BYTES: u64 = 64 << 10;
/// One request compares at most this much.
pub const COMPARED_BYTES: u64 = 64 << 20;
/// The time from the end of one check of a copy to the beginning of the next.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// A piece takes at most this much of a journal, beside its data.
pub const FRAME_BYTES: u64 = 128;

/// The task of a copier in a session, which the agent sends as the first frame. A receiver then
/// sends the agent the members' proofs after each update.
#[derive(Serialize, Deserialize)]
pub enum Role {
    Send(Vec<String>),
    /// Receives updates for these members, each with the largest shape that its image may have.
    Receive(Vec<(Grant, Shape)>),
}

/// Each frame from a sender's agent after the [`Role`] is a command.
#[derive(Serialize, Deserialize)]
pub enum Command {
    Update {
        /// The lowest generation among the members.
        generation: u64,
        /// The generation of the move for which this is the last update, if any. No pod may use a
        /// member then.
        handover: Option<u64>,
    },
    /// Reads and compares a further part of the copies, if a check is due. It gets a
    /// [`Notice::Checked`].
    Check,
    /// The same, but begins a new check of all members.
    CheckAnew,
    /// Gives these volumes the standby's data where they are damaged. They must be detached, and
    /// have been updated since.
    Repair(Vec<String>),
}

/// The copy that is damaged where the two differ.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Damaged {
    Primary,
    Standby,
    /// The standby has no checksums that would tell. It retires its copy, and gets the primary's
    /// data.
    Either,
}

/// The outcome of one step of a check.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Checked {
    /// The bytes of all images, and how many of them the present check has yet to compare.
    pub total: u64,
    pub left: u64,
    /// The members in which this step has found damage, by their index. The next update repairs
    /// that of the standby.
    pub damage: Vec<(usize, Damaged)>,
}

/// What a sender tells its agent, beside the [requests](crate::agent::Request) for a pause.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Notice {
    /// The standby has compared the two copies, and has no later writes than the primary.
    Accepted,
    /// Reports the bytes sent and to send.
    Progress {
        sent: u64,
        total: u64,
    },
    /// The standby is current, after an update of this many bytes.
    Updated(u64),
    /// The pause was too short for a snapshot. The session goes on.
    Skipped,
    /// Has `None` if the standby is of release 0.7.0, which makes no checks.
    Checked(Option<Checked>),
    /// So many bytes of the primary were repaired.
    Repaired(u64),
    /// The standby has later writes. This and the following notices end the session.
    Behind,
    /// The image of the member with this index is missing, or cannot be mounted.
    Unusable {
        member: usize,
        is_damaged: bool,
        why: String,
    },
    Failed(String),
}

#[derive(Serialize, Deserialize)]
pub struct Image {
    pub length: u64,
    /// The generation with which the primary has got the image.
    pub generation: u64,
    /// The version of the image's data.
    pub version: Version,
    pub lineage: Option<Lineage>,
}

/// A message from the sender to the receiver. Members are identified by their index. All messages
/// but `Data` get a [reply](crate::moves::protocol::Reply).
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// Opens the session. The reply's payload has, in JSON, the version of each member's copy if
    /// that copy is whole and from this primary. If both ends make checks, it has a [`Welcome`] in
    /// place of that.
    Begin {
        key: [u8; 16],
        images: Vec<Image>,
        #[serde(default)]
        makes_checks: bool,
    },
    /// Asks for the [`checksums`] of a range of a copy, which come as the reply's payload.
    Compare {
        member: usize,
        range: Range<u64>,
    },
    /// Has the [`checksums`] of a range of the last update as its payload. The reply's payload has,
    /// in JSON, the offset of each piece that differs, with the copy that is [`Damaged`].
    Check {
        member: usize,
        range: Range<u64>,
    },
    /// Asks for the piece at this offset. The reply's payload is empty unless the piece matches the
    /// standby's checksums.
    Read {
        member: usize,
        offset: u64,
    },
    /// Begins an update. The receiver reads its clock, and the sender takes its snapshot only after
    /// the reply.
    Open,
    Unchanged,
    /// Announces the bytes of each member's pieces, including their [`FRAME_BYTES`].
    Update {
        bytes: Vec<u64>,
        #[serde(default)]
        versions: Vec<Version>,
        #[serde(default)]
        lineages: Vec<Option<Lineage>>,
        handover: Option<u64>,
    },
    /// Carries a piece of an update as the frame's payload.
    Data {
        member: usize,
        piece: Piece,
    },
    /// Asks the receiver to sync. That bounds the receiver's dirty pages, and what is sent in vain
    /// after its error.
    Sync,
    Commit,
}

#[derive(Serialize, Deserialize)]
pub struct Piece {
    pub offset: u64,
    pub checksum: u128,
}

#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub versions: Vec<Option<Version>>,
    /// For each member, the offset at which its check goes on, and in how many seconds that is due.
    pub checks: Vec<(u64, u64)>,
}

/// What an image has in one piece.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    Unwritten,
    Data(&'a [u8]),
    /// The disk has returned an I/O error.
    Unreadable,
}

/// Reads each piece of a range from the disk. Pieces that were never written are not read.
pub fn read_pieces(
    image: &File,
    range: Range<u64>,
    mut visit: impl FnMut(u64, Content<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let (written, mut block) = (
        extents::written(image, range.clone())?,
        vec![0; PIECE_BYTES as usize],
    );
    for Range { start, end } in extents::split(range, PIECE_BYTES) {
        let next = written.get(written.partition_point(|extent| extent.range.end <= start));
        if next.is_none_or(|extent| extent.range.start >= end) {
            visit(start, Content::Unwritten)?;
            continue;
        }
        let piece = &mut block[..(end - start) as usize];
        match image.read_exact_at(piece, start) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                visit(start, Content::Unreadable)?
            }
            read => read.and_then(|()| visit(start, Content::Data(piece)))?,
        }
    }
    drop_cache(image)
}

/// Returns the function that gives a piece's checksum. That of an unreadable piece matches no
/// other.
pub fn piece_sums(checksummer: &Checksummer) -> impl Fn(Content<'_>) -> [u8; 16] {
    let of_zeros = checksummer.sum(&vec![0; PIECE_BYTES as usize]);
    move |content| match content {
        Content::Unwritten => of_zeros.to_le_bytes(),
        Content::Data(data) => checksummer.sum(data).to_le_bytes(),
        Content::Unreadable => rand::random(),
    }
}

/// Returns a checksum of 16 bytes for each piece of the range.
pub fn checksums(
    checksummer: &Checksummer,
    image: &File,
    range: Range<u64>,
) -> io::Result<Vec<u8>> {
    let (sum, mut sums) = (piece_sums(checksummer), Vec::new());
    read_pieces(image, range, |_, content| {
        sums.extend(sum(content));
        Ok(())
    })?;
    Ok(sums)
}
