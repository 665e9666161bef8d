//! Encryption by a passphrase, of any length of data.
//!
//! A header (magic, rounds, salt) is followed by chunks under ChaCha20-Poly1305, whose key comes
//! from PBKDF2-HMAC-SHA256. A chunk's nonce is its number, and the last chunk alone is shorter than
//! the others, so none can be moved or left off unnoticed.

use std::io::{self, Read, Write};
use std::num::NonZeroU32;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::pbkdf2;

pub const MAGIC: &[u8; 16] = b"keelson sealed 1";
/// For what a person thought of.
pub const MANY_ROUNDS: u32 = 600_000;
const MAX_ROUNDS: u32 = 10_000_000;
const HEADER: usize = 36;
const CHUNK: usize = 64 << 10;
const TAG: usize = 16;

pub fn seal(
    mut input: impl Read,
    mut output: impl Write,
    secret: &str,
    rounds: u32,
) -> io::Result<()> {
    let header = [
        &MAGIC[..],
        &rounds.to_be_bytes(),
        &rand::random::<[u8; 16]>(),
    ]
    .concat();
    let key = key(&header, secret).ok_or_else(refused)?;
    output.write_all(&header)?;
    for number in 0.. {
        let mut chunk = take(&mut input, CHUNK)?;
        key.seal_in_place_append_tag(nonce(number), Aad::empty(), &mut chunk)
            .map_err(io::Error::other)?;
        output.write_all(&chunk)?;
        if chunk.len() < CHUNK + TAG {
            break;
        }
    }
    Ok(())
}

/// After an error, what was written is not the whole.
pub fn open(mut input: impl Read, mut output: impl Write, secret: &str) -> io::Result<()> {
    let key = key(&take(&mut input, HEADER)?, secret).ok_or_else(refused)?;
    for number in 0.. {
        let mut chunk = take(&mut input, CHUNK + TAG)?;
        let plain = key
            .open_in_place(nonce(number), Aad::empty(), &mut chunk)
            .map_err(|_| refused())?;
        output.write_all(plain)?;
        if plain.len() < CHUNK {
            break;
        }
    }
    Ok(())
}

fn refused() -> io::Error {
    io::Error::other("the passphrase is wrong, or the data is damaged")
}

fn take(input: &mut impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(most + TAG);
    input.take(most as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn key(header: &[u8], secret: &str) -> Option<LessSafeKey> {
    let (rounds, salt) = header.strip_prefix(MAGIC)?.split_first_chunk()?;
    let rounds =
        NonZeroU32::new(u32::from_be_bytes(*rounds)).filter(|rounds| rounds.get() <= MAX_ROUNDS)?;
    let mut key = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        rounds,
        salt,
        secret.as_bytes(),
        &mut key,
    );
    UnboundKey::new(&CHACHA20_POLY1305, &key)
        .ok()
        .map(LessSafeKey::new)
}

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn what_was_sealed_opens_whole_or_not_at_all() {
        let mut chance = rand::rngs::StdRng::seed_from_u64(1);
        for length in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK] {
            let (mut plain, mut sealed, mut opened) = (vec![0_u8; length], Vec::new(), Vec::new());
            chance.fill(&mut plain[..]);
            seal(&plain[..], &mut sealed, "right", 2).expect("sealed");
            open(&sealed[..], &mut opened, "right").expect("opened");
            assert!(opened == plain, "{length}");
            assert!(open(&sealed[..], io::sink(), "wrong").is_err());
            let between_chunks = (HEADER..sealed.len()).step_by(CHUNK + TAG);
            for offset in
                between_chunks.chain((0..20).map(|_| chance.random_range(0..sealed.len())))
            {
                assert!(
                    open(&sealed[..offset], io::sink(), "right").is_err(),
                    "{length} cut at {offset}"
                );
                let mut changed = sealed.clone();
                changed[offset] ^= 1;
                assert!(
                    open(&changed[..], io::sink(), "right").is_err(),
                    "{length} changed at {offset}"
                );
            }
        }
    }
}
