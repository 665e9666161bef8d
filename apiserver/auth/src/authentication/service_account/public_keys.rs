//! The keys that verify tokens, from the PEM blocks that upstream's `--service-account-key-file`
//! takes.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use sha2::{Digest, Sha256};
use x509_parser::pem::Pem;
use yasna::models::ObjectIdentifier;

use super::key_files::pem_blocks;

const RSA_ENCRYPTION_OID: [u64; 7] = [1, 2, 840, 113_549, 1, 1, 1];
/// The length of the SubjectPublicKeyInfo of a P-384 key.
const P384_BYTES: usize = 120;

/// A public key that verifies service account tokens.
pub(super) struct Key {
    pub id: String,
    pub key: DecodingKey,
    /// The accepted algorithms, at least one. The first is published in the key set.
    pub algorithms: Vec<Algorithm>,
}

/// Computes a key ID as upstream does: the SHA-256 of the public key's DER, in base64url.
pub(in crate::authentication) fn key_id(public_key: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(public_key))
}

/// Returns the public key of each public key, private key and certificate in a PEM file. Fails if
/// there is none.
pub(super) fn parse(text: &str) -> Result<Vec<Key>, String> {
    let mut keys = Vec::new();
    for block in pem_blocks(text)? {
        keys.extend(
            public_key_info(block)?
                .map(|public| Key::new(&public))
                .transpose()?,
        );
    }
    if keys.is_empty() {
        Err("expected an RSA or ECDSA key in PEM".to_owned())
    } else {
        Ok(keys)
    }
}

/// Extracts the SubjectPublicKeyInfo in DER from a key or certificate. Returns `None` for any other
/// block, such as the parameters that openssl writes before an EC key.
fn public_key_info(block: Pem) -> Result<Option<Vec<u8>>, String> {
    Ok(Some(match &*block.label {
        "PUBLIC KEY" => block.contents,
        "CERTIFICATE" => block
            .parse_x509()
            .map_err(|error| error.to_string())?
            .public_key()
            .raw
            .to_vec(),
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
            let pair =
                rcgen::KeyPair::try_from(block.contents).map_err(|error| error.to_string())?;
            rcgen::PublicKeyData::subject_public_key_info(&pair)
        }
        "RSA PUBLIC KEY" => yasna::construct_der(|writer| {
            writer.write_sequence(|info| {
                info.next().write_sequence(|algorithm| {
                    algorithm
                        .next()
                        .write_oid(&ObjectIdentifier::from_slice(&RSA_ENCRYPTION_OID));
                    algorithm.next().write_null();
                });
                info.next()
                    .write_bitvec_bytes(&block.contents, block.contents.len() * 8);
            });
        }),
        _ => return Ok(None),
    }))
}

impl Key {
    /// Creates a key from a SubjectPublicKeyInfo in DER.
    fn new(public: &[u8]) -> Result<Key, String> {
        let text = format!(
            "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
            STANDARD.encode(public)
        );
        let key = DecodingKey::from_ec_pem(text.as_bytes())
            .or_else(|_| DecodingKey::from_rsa_pem(text.as_bytes()))
            .map_err(|error| error.to_string())?;
        let algorithms = match key.family() {
            AlgorithmFamily::Ec if public.len() == P384_BYTES => vec![Algorithm::ES384],
            AlgorithmFamily::Ec => vec![Algorithm::ES256],
            _ => vec![Algorithm::RS256, Algorithm::RS384, Algorithm::RS512],
        };
        Ok(Key {
            id: key_id(public),
            key,
            algorithms,
        })
    }
}
