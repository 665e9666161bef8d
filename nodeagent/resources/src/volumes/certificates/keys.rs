//! Generates the key of a pod's certificate.

use rcgen::{CertificateParams, DistinguishedName, KeyPair, RsaKeySize};
use tokio::sync::Semaphore;

/// An RSA key takes up to seconds, which no pod's CPU limit covers. So a node generates one at a
/// time.
static RSA_GENERATION: Semaphore = Semaphore::const_new(1);

pub struct Key {
    /// The private key in PKCS #8.
    pub pem: String,
    /// An empty PKCS #10 request in DER, which proves that its sender has the key.
    pub stub: Vec<u8>,
}

pub async fn generate(key_type: String) -> Result<Key, String> {
    let permit = if key_type.starts_with("RSA") {
        RSA_GENERATION.acquire().await.ok()
    } else {
        None
    };
    let generating = keelson_process::spawn_blocking(move || {
        let _permit = permit;
        generate_blocking(&key_type)
            .map_err(|error| format!("cannot generate a key of type {key_type:?}: {error}"))
    });
    generating.await.map_err(|error| error.to_string())?
}

fn generate_blocking(key_type: &str) -> Result<Key, rcgen::Error> {
    let pair = match key_type {
        "RSA3072" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_3072)?,
        "RSA4096" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096)?,
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?,
        "ECDSAP521" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512)?,
        "ED25519" => {
            // rcgen would write version 2 of PKCS #8, which OpenSSL 3.0 cannot read.
            let document =
                aws_lc_rs::signature::Ed25519KeyPair::generate().and_then(|pair| pair.to_pkcs8v1());
            KeyPair::try_from(
                document
                    .map_err(|_| rcgen::Error::RingUnspecified)?
                    .as_ref(),
            )?
        }
        _ => return Err(rcgen::Error::KeyGenerationUnavailable),
    };
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    Ok(Key {
        pem: pair.serialize_pem(),
        stub: parameters.serialize_request(&pair)?.der().to_vec(),
    })
}
