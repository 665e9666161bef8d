//! The frames between the sender and the receiver of a volume.

use std::ops::Range;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

/// The number of the one file that a volume of the class `sized` has.
pub const IMAGE: u64 = 1;

/// What the sender sends. A file is named by a number.
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// Announces how many bytes the volume occupies or its image has, and the key of the checksums. It gets a [`Reply`].
    Begin {
        total: u64,
        key: [u8; 16],
    },
    /// The payload has the bytes.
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
    /// Asks that all data so far be synced and read back. It gets a [`Reply`].
    Verify,
    /// The payload has the next entry of the tree, in the order of a walk. Names with the same number are hard links.
    Entry {
        file: u64,
    },
    /// Says that the tree is whole. It gets a [`Reply`] when the copy is durable.
    Commit {
        generation: u64,
    },
}

/// After an error, the receiver discards all that follows.
pub type Reply = Result<(), String>;

/// Computes the checksums of blocks.
///
/// While its pods are stopped, a database is read whole, and SHA-256 would take most of that time. GMAC is several times as fast, and
/// without the random key a pod cannot write two blocks with one checksum. The nonce is fixed, since checksums travel only within TLS.
pub struct Checksummer(LessSafeKey);

impl Checksummer {
    pub fn new(key: &[u8; 16]) -> Checksummer {
        Checksummer(LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key).expect("the key has 128 bits")))
    }

    pub fn sum(&self, block: &[u8]) -> u128 {
        let tag = self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key([0; 12]), Aad::from(block), &mut []);
        u128::from_le_bytes(tag.expect("a block is not too long").as_ref().try_into().expect("a tag has 128 bits"))
    }
}
