//! Reads a TLS Secret's certificate and key, the same way for the controller's conditions and for
//! the nodes.

use rustls::Error;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

const MAX_PEM_BYTES: usize = 64 << 10;

/// Both are PEM. The error says what is wrong with them.
pub fn load(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    if chain.len() + key.len() > MAX_PEM_BYTES {
        return Err("tls.crt and tls.key are larger than 64 KiB".to_owned());
    }
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain)
        .collect::<Result<_, _>>()
        .unwrap_or_default();
    if chain.is_empty() {
        return Err("tls.crt has no certificate in PEM".to_owned());
    }
    let key =
        PrivateKeyDer::from_pem_slice(key).map_err(|_| "tls.key has no private key in PEM")?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let key = provider
        .key_provider
        .load_private_key(key)
        .map_err(|error| format!("tls.key cannot be used: {error}"))?;
    let pair = CertifiedKey::new(chain, key);
    // rustls does not parse certificates of version 1, which `openssl x509 -req` makes. They have
    // the public key all the same.
    let has_key = |key: &[u8]| pair.cert[0].windows(key.len()).any(|part| part == key);
    match pair.keys_match() {
        Ok(()) => Ok(pair),
        Err(Error::InvalidCertificate(_))
            if pair.key.public_key().is_some_and(|key| has_key(&key)) =>
        {
            Ok(pair)
        }
        Err(error) => Err(format!(
            "tls.crt and tls.key cannot be used together: {error}"
        )),
    }
}
