//! The encryption of a block's values: the key's ID (8 bytes), a nonce, the ciphertext of
//! AES-256-GCM and its tag.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;
const MAX_KEYS: usize = 256;

/// The first one encrypts.
#[derive(Clone, Default, PartialEq)]
pub struct Keys(Vec<[u8; KEY_BYTES]>);

impl Keys {
    pub fn from_bytes(bytes: &[u8]) -> Keys {
        Keys(bytes.as_chunks().0.iter().take(MAX_KEYS).copied().collect())
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.concat()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn each(&self) -> impl Iterator<Item = Keys> {
        self.0.iter().map(|key| Keys(vec![*key]))
    }

    /// A new key encrypts from now on.
    pub fn renew(&mut self) {
        self.0.insert(0, rand::random());
        self.0.truncate(MAX_KEYS);
    }

    /// Adds those of `other` that are missing, for decrypting.
    pub fn merge(&mut self, other: &Keys) {
        let missing: Vec<_> = other
            .0
            .iter()
            .filter(|key| !self.0.contains(key))
            .copied()
            .collect();
        self.0.extend(missing);
        self.0.truncate(MAX_KEYS);
    }

    /// None: there is no key.
    pub(super) fn encrypt(&self, mut data: Vec<u8>) -> Option<Vec<u8>> {
        let (key, nonce) = (self.0.first()?, rand::random::<[u8; NONCE_LEN]>());
        cipher(key)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data)
            .ok()?;
        Some([&id(key)[..], &nonce, &data].concat())
    }

    /// None: the key is not among these.
    pub(super) fn decrypt(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (wanted, rest) = stored.split_first_chunk::<ID_BYTES>()?;
        let (nonce, data) = rest.split_first_chunk::<NONCE_LEN>()?;
        let (key, mut data) = (
            self.0.iter().find(|key| id(*key) == *wanted)?,
            data.to_vec(),
        );
        let plain = cipher(key)?
            .open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::empty(),
                &mut data,
            )
            .ok()?;
        let length = plain.len();
        data.truncate(length);
        Some(data)
    }
}

fn id(key: &[u8]) -> [u8; ID_BYTES] {
    let digest = Sha256::digest(key);
    std::array::from_fn(|index| digest[index])
}

fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, key)
        .ok()
        .map(LessSafeKey::new)
}
