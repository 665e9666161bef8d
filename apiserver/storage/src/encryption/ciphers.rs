//! The ciphers of upstream's `storage/value/encrypt`, with its layout of nonces and tags.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::cipher::{
    self, DecryptionContext, EncryptionContext, PaddedBlockDecryptingKey, PaddedBlockEncryptingKey,
    UnboundCipherKey,
};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hkdf;
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead, KeyInit};
use serde::de::IgnoredAny;

const CBC_IV: usize = 16;
const SECRETBOX_NONCE: usize = 24;
const HKDF_INFO: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    /// Nonce (12 bytes), ciphertext, tag. The store key is authenticated with it.
    AesGcm,
    /// IV (16 bytes), ciphertext with PKCS#7 padding.
    AesCbc,
    /// Nonce (24 bytes), tag, ciphertext.
    Secretbox,
    /// KMS v2: 32 random bytes, by which HKDF-SHA256 derives a key from the seed, then AES-GCM
    /// under that key.
    DerivedAesGcm,
}

impl Algorithm {
    /// As in the configuration and in the prefix of a stored value.
    pub fn name(self) -> &'static str {
        match self {
            Algorithm::AesGcm => "aesgcm",
            Algorithm::AesCbc => "aescbc",
            Algorithm::Secretbox => "secretbox",
            Algorithm::DerivedAesGcm => "kms",
        }
    }

    pub fn key_lengths(self) -> &'static [usize] {
        match self {
            Algorithm::AesGcm | Algorithm::AesCbc => &[16, 24, 32],
            Algorithm::Secretbox | Algorithm::DerivedAesGcm => &[32],
        }
    }

    /// Appends the encrypted value to `out`.
    pub fn encrypt(
        self,
        secret: &[u8],
        key: &[u8],
        plain: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Unspecified> {
        // Room for the longest nonces and tag, so that nothing is copied twice.
        out.reserve(plain.len() + 64);
        match self {
            Algorithm::AesGcm => {
                let nonce: [u8; NONCE_LEN] = random()?;
                out.extend_from_slice(&nonce);
                let start = out.len();
                out.extend_from_slice(plain);
                let nonce = Nonce::assume_unique_for_key(nonce);
                let tag = gcm(secret)?.seal_in_place_separate_tag(
                    nonce,
                    Aad::from(key),
                    &mut out[start..],
                )?;
                out.extend_from_slice(tag.as_ref());
            }
            Algorithm::AesCbc => {
                let (iv, mut data) = (random::<CBC_IV>()?, plain.to_vec());
                let context = EncryptionContext::Iv128(iv.into());
                PaddedBlockEncryptingKey::cbc_pkcs7(aes(secret)?)?
                    .less_safe_encrypt(&mut data, context)?;
                out.extend_from_slice(&iv);
                out.append(&mut data);
            }
            Algorithm::Secretbox => {
                let nonce: [u8; SECRETBOX_NONCE] = random()?;
                out.extend_from_slice(&nonce);
                out.append(
                    &mut secretbox(secret)?
                        .encrypt(&nonce.into(), plain)
                        .map_err(|_| Unspecified)?,
                );
            }
            Algorithm::DerivedAesGcm => {
                let info: [u8; HKDF_INFO] = random()?;
                out.extend_from_slice(&info);
                Algorithm::AesGcm.encrypt(&derive(secret, &info)?, key, plain, out)?;
            }
        }
        Ok(())
    }

    /// Fails if the secret is another, or the value is damaged.
    pub fn decrypt(self, secret: &[u8], key: &[u8], stored: &[u8]) -> Result<Vec<u8>, Unspecified> {
        match self {
            Algorithm::AesGcm => {
                let (nonce, data) = stored.split_first_chunk::<NONCE_LEN>().ok_or(Unspecified)?;
                let (nonce, mut data) = (Nonce::assume_unique_for_key(*nonce), data.to_vec());
                let length = gcm(secret)?
                    .open_in_place(nonce, Aad::from(key), &mut data)?
                    .len();
                data.truncate(length);
                Ok(data)
            }
            Algorithm::AesCbc => {
                let (iv, data) = stored.split_first_chunk::<CBC_IV>().ok_or(Unspecified)?;
                let (context, mut data) = (DecryptionContext::Iv128((*iv).into()), data.to_vec());
                let length = PaddedBlockDecryptingKey::cbc_pkcs7(aes(secret)?)?
                    .decrypt(&mut data, context)?
                    .len();
                data.truncate(length);
                // CBC has no tag, and one wrong key in 256 gives a valid padding.
                let is_object = data.starts_with(b"k8s\0")
                    || data.starts_with(b"{")
                        && serde_json::from_slice::<IgnoredAny>(&data).is_ok();
                if is_object {
                    Ok(data)
                } else {
                    Err(Unspecified)
                }
            }
            Algorithm::Secretbox => {
                let (nonce, data) = stored
                    .split_first_chunk::<SECRETBOX_NONCE>()
                    .ok_or(Unspecified)?;
                secretbox(secret)?
                    .decrypt(&(*nonce).into(), data)
                    .map_err(|_| Unspecified)
            }
            Algorithm::DerivedAesGcm => {
                let (info, data) = stored.split_first_chunk::<HKDF_INFO>().ok_or(Unspecified)?;
                Algorithm::AesGcm.decrypt(&derive(secret, info)?, key, data)
            }
        }
    }
}

pub(super) fn random<const LENGTH: usize>() -> Result<[u8; LENGTH], Unspecified> {
    let mut bytes = [0; LENGTH];
    aws_lc_rs::rand::fill(&mut bytes)?;
    Ok(bytes)
}

fn gcm(secret: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let algorithm = match secret.len() {
        16 => &aead::AES_128_GCM,
        24 => &aead::AES_192_GCM,
        _ => &aead::AES_256_GCM,
    };
    UnboundKey::new(algorithm, secret).map(LessSafeKey::new)
}

fn aes(secret: &[u8]) -> Result<UnboundCipherKey, Unspecified> {
    let algorithm = match secret.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    UnboundCipherKey::new(algorithm, secret)
}

fn secretbox(secret: &[u8]) -> Result<XSalsa20Poly1305, Unspecified> {
    XSalsa20Poly1305::new_from_slice(secret).map_err(|_| Unspecified)
}

/// HKDF's second step alone: the seed is random already.
fn derive(seed: &[u8], info: &[u8]) -> Result<[u8; 32], Unspecified> {
    // A plugin may return anything, and the library panics at a seed of more than 64 bytes.
    if !(32..=64).contains(&seed.len()) {
        return Err(Unspecified);
    }
    let mut key = [0; 32];
    hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, seed)
        .expand(&[info], hkdf::HKDF_SHA256)?
        .fill(&mut key)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_secret_opens_a_whole_value() {
        let plain = br#"{"metadata":{"name":"a value of more than one block"}}"#;
        for algorithm in [
            Algorithm::AesGcm,
            Algorithm::AesCbc,
            Algorithm::Secretbox,
            Algorithm::DerivedAesGcm,
        ] {
            for length in algorithm.key_lengths() {
                let (secret, mut stored) = (vec![0xff; *length], Vec::new());
                algorithm
                    .encrypt(&secret, b"/a", plain, &mut stored)
                    .expect("encrypted");
                assert_eq!(
                    algorithm
                        .decrypt(&secret, b"/a", &stored)
                        .expect("decrypted"),
                    plain
                );
                for number in 0..1000_u16 {
                    let wrong = number.to_be_bytes().repeat(length / 2);
                    assert!(
                        algorithm.decrypt(&wrong, b"/a", &stored).is_err(),
                        "{algorithm:?} {number}"
                    );
                }
                for end in 0..stored.len() {
                    assert!(
                        algorithm.decrypt(&secret, b"/a", &stored[..end]).is_err(),
                        "{algorithm:?} cut at {end}"
                    );
                }
                let is_bound = matches!(algorithm, Algorithm::AesGcm | Algorithm::DerivedAesGcm);
                assert_eq!(
                    algorithm.decrypt(&secret, b"/b", &stored).is_err(),
                    is_bound,
                    "{algorithm:?}"
                );
            }
        }
    }
}
