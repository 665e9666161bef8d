//! Signs service-account tokens (TokenRequest).

use std::path::PathBuf;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::Value;

use super::Error;
use super::service_account::key_files::{KeyFiles, pem_blocks};
use super::service_account::public_keys::key_id;

/// Signs service account tokens with the key in the signing key file.
pub struct Issuer {
    /// The `iss` claim of every token.
    pub issuer: String,
    key: KeyFiles<SigningKey>,
}

/// A private key, and the JWT header that names its algorithm and key ID.
struct SigningKey {
    key: EncodingKey,
    header: Header,
}

impl Issuer {
    /// Reads `--service-account-signing-key-file`: an RSA, P-256 or P-384 private key in PEM. Of
    /// several, the first signs.
    pub fn load(path: &PathBuf, issuer: String) -> Result<Issuer, Error> {
        let parse = |paths: &[PathBuf], texts: &[String]| {
            SigningKey::parse(&texts[0]).map_err(|error| Error::Key(paths[0].clone(), error))
        };
        Ok(Issuer {
            issuer,
            key: KeyFiles::load(std::slice::from_ref(path), parse)?,
        })
    }

    /// Signs the claims as they are, with the key that is in the file now; `iss` must be among
    /// them.
    pub fn sign(&self, claims: &Value) -> Result<String, jsonwebtoken::errors::Error> {
        let signing = self.key.current();
        jsonwebtoken::encode(&signing.header, claims, &signing.key)
    }
}

impl SigningKey {
    /// Parses the first private key of a PEM file, and picks the algorithm for its type.
    fn parse(text: &str) -> Result<SigningKey, String> {
        let block = pem_blocks(text)?
            .into_iter()
            .find(|block| block.label.ends_with("PRIVATE KEY"));
        let block = block.ok_or("expected a private key in PEM")?;
        let pair = rcgen::KeyPair::try_from(&*block.contents).map_err(|error| error.to_string())?;
        let curves = [
            (&rcgen::PKCS_ECDSA_P256_SHA256, Algorithm::ES256),
            (&rcgen::PKCS_ECDSA_P384_SHA384, Algorithm::ES384),
        ];
        let (key, algorithm) = match curves
            .into_iter()
            .find(|(curve, _)| pair.algorithm() == *curve)
        {
            Some((_, algorithm)) => (ec_key(algorithm, &block.contents)?, algorithm),
            None if block.label == "RSA PRIVATE KEY" => {
                (EncodingKey::from_rsa_der(&block.contents), Algorithm::RS256)
            }
            None => {
                let key = EncodingKey::from_rsa_pem(pair.serialize_pem().as_bytes());
                (key.map_err(|error| error.to_string())?, Algorithm::RS256)
            }
        };
        let mut header = Header::new(algorithm);
        header.typ = None;
        header.kid = Some(key_id(&rcgen::PublicKeyData::subject_public_key_info(
            &pair,
        )));
        Ok(SigningKey { key, header })
    }
}

/// Converts an ECDSA private key to the PKCS#8 that the signer needs. `openssl ecparam -genkey`
/// writes SEC1.
fn ec_key(algorithm: Algorithm, der: &[u8]) -> Result<EncodingKey, String> {
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
    };
    let curve = match algorithm {
        Algorithm::ES384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
        _ => &ECDSA_P256_SHA256_FIXED_SIGNING,
    };
    let pair = EcdsaKeyPair::from_private_key_der(curve, der).map_err(|error| error.to_string())?;
    Ok(EncodingKey::from_ec_der(
        pair.to_pkcs8v1()
            .map_err(|error| error.to_string())?
            .as_ref(),
    ))
}
