//! The frames between the sender and the receiver, and between each and its agent.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use keelson_objects::storage::sized::Shape;
use keelson_volume::replica::{Grant, Version};
use serde::{Deserialize, Serialize};

use crate::kernel::drop_cache;
use crate::moves::protocol::Checksummer;
use crate::sized::extents;

/// Images are compared and sent in pieces of at most this size.
pub const PIECE_BYTES: u64 = 64 << 10;
/// One request compares at most this much.
pub const COMPARED_BYTES: u64 = 64 << 20;
/// A piece takes at most this much of a journal, beside its data.
pub const FRAME_BYTES: u64 = 128;

/// The first frame from the agent. A receiver then sends it the members' proofs after each update.
#[derive(Serialize, Deserialize)]
pub enum Role {
    Send(Vec<String>),
    /// Each member has the largest shape that its image may have.
    Receive(Vec<(Grant, Shape)>),
}

/// Each further frame from a sender's agent asks for an update.
#[derive(Serialize, Deserialize)]
pub struct Command {
    /// The least generation of the members.
    pub generation: u64,
    /// It is the last update of the move with this generation. No pod may have a member.
    pub handover: Option<u64>,
}

/// What a sender tells its agent, beside the [requests](crate::agent::Request) for a pause.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Notice {
    /// The numbers are bytes.
    Progress {
        sent: u64,
        total: u64,
    },
    /// The standby is current, after so many bytes.
    Updated(u64),
    /// The pause was too short for a snapshot. The session goes on.
    Skipped,
    Failed(String),
}

#[derive(Serialize, Deserialize)]
pub struct Image {
    pub length: u64,
    /// The generation with which the primary has got it.
    pub generation: u64,
    /// A primary of an earlier release has none.
    pub version: Option<Version>,
}

/// What the sender sends. Members are named by their index. All but `Data` get a [reply](crate::moves::protocol::Reply).
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// The reply's payload has, in JSON, the version of each member's copy if that is whole and from this primary. It is empty from a
    /// standby of an earlier release.
    Begin {
        key: [u8; 16],
        images: Vec<Image>,
    },
    /// The reply's payload has the [`checksums`] of the copy's range.
    Compare {
        member: usize,
        range: Range<u64>,
    },
    /// The receiver reads its clock. The snapshot that follows is taken after the reply.
    Open,
    Unchanged,
    /// Announces the bytes of each member's pieces, including their [`FRAME_BYTES`].
    Update {
        bytes: Vec<u64>,
        #[serde(default)]
        versions: Vec<Version>,
        handover: Option<u64>,
    },
    /// The payload has the bytes.
    Data {
        member: usize,
        piece: Piece,
    },
    /// Bounds the receiver's dirty pages, and what is sent in vain after its error.
    Sync,
    Commit,
}

#[derive(Serialize, Deserialize)]
pub struct Piece {
    pub offset: u64,
    pub checksum: u128,
}

/// Returns 16 bytes for each piece of the range. What was never written is not read.
pub fn checksums(checksummer: &Checksummer, image: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let (written, mut block) = (extents::written(image, range.clone())?, vec![0; PIECE_BYTES as usize]);
    let (of_zeros, mut sums) = (checksummer.sum(&block), Vec::new());
    for Range { start, end } in extents::split(range, PIECE_BYTES) {
        let next = written.get(written.partition_point(|extent| extent.range.end <= start));
        let sum = if next.is_some_and(|extent| extent.range.start < end) {
            let piece = &mut block[..(end - start) as usize];
            image.read_exact_at(piece, start)?;
            checksummer.sum(piece)
        } else {
            of_zeros
        };
        sums.extend(sum.to_le_bytes());
    }
    drop_cache(image).map(|()| sums)
}
