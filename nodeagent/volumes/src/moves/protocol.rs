//! The frames between the sender and the receiver of a volume.

use std::ops::Range;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

/// The number of the one file that a volume of the class `sized` has.
pub const IMAGE: u64 = 1;

/// A message from the sender to the receiver. Files are identified by numbers.
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// Announces the bytes that the volume occupies or its image has, and the key of the checksums.
    /// The receiver sends a [`Reply`].
    Begin {
        total: u64,
        key: [u8; 16],
    },
    /// Writes the frame's payload into a file.
    Data {
        file: u64,
        offset: u64,
        checksum: u128,
    },
    /// Makes a range read as zeros.
    Hole {
        file: u64,
        range: Range<u64>,
    },
    Length {
        file: u64,
        length: u64,
    },
    /// The volume no longer has this file.
    Forget {
        file: u64,
    },
    /// Asks the receiver to sync all data so far and read it back. The receiver sends a [`Reply`].
    Verify,
    /// Adds the next entry of the tree, which is the frame's payload. Entries come in the order of
    /// a walk, and entries with the same number are hard links.
    Entry {
        file: u64,
    },
    /// Says that the tree is complete. The receiver sends a [`Reply`] when the copy is durable.
    Commit {
        generation: u64,
    },
}

/// The receiver's reply. After an error, the receiver discards all further messages.
pub type Reply = Result<(), String>;

/// Computes the checksums of blocks.
///
/// A database is read in full while its pods are stopped, and SHA-256 would take most of that time.
/// GMAC is several times as fast, and without the random key a pod cannot write two blocks with one
/// checksum. The nonce is fixed, since checksums travel only within TLS.
pub struct Checksummer(LessSafeKey);

impl Checksummer {
    pub fn new(key: &[u8; 16]) -> Checksummer {
        Checksummer(LessSafeKey::new(
            UnboundKey::new(&AES_128_GCM, key).expect("the key has 128 bits"),
        ))
    }

    pub fn sum(&self, block: &[u8]) -> u128 {
        let tag = self.0.seal_in_place_separate_tag(
            Nonce::assume_unique_for_key([0; 12]),
            Aad::from(block),
            &mut [],
        );
        u128::from_le_bytes(
            tag.expect("a block is not too long")
                .as_ref()
                .try_into()
                .expect("a tag has 128 bits"),
        )
    }
}
