//! Messages that are signed with the key of a certificate, outside of TLS.

use std::time::Duration;

use keelson_tls::x509::Purpose;
use keelson_tls::{Bundle, Error, chain, key, provider};
use rustls::sign::{CertifiedKey, Signer as RustlsSigner};
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The prefix of every signed message. The same keys sign TLS handshakes, in which a peer chooses
/// the first 32 bytes (RFC 5246, section 7.4.3), so the prefix is longer than that.
const CONTEXT: &str = "Keelson signs this message outside of any TLS handshake, for: ";

/// Returns the bytes to sign: the fixed prefix, the purpose and the message.
fn with_context(purpose: &str, message: &[u8]) -> Vec<u8> {
    [CONTEXT.as_bytes(), purpose.as_bytes(), &[0], message].concat()
}

/// Signs messages with the private key of a certificate.
pub struct Signer {
    certificate: CertificateDer<'static>,
    signer: Box<dyn RustlsSigner>,
}

impl Signer {
    /// Takes a certificate and a key in PEM. Fails if the key does not belong to the first
    /// certificate.
    pub fn new(certificate: &[u8], private_key: &[u8]) -> Result<Signer, Error> {
        let mut pair = CertifiedKey::from_der(chain(certificate)?, key(private_key)?, &provider())?;
        let signer = pair.key.choose_scheme(
            &provider()
                .signature_verification_algorithms
                .supported_schemes(),
        );
        let signer = signer
            .ok_or_else(|| rustls::Error::General("the key fits no signature scheme".to_owned()))?;
        Ok(Signer {
            certificate: pair.cert.swap_remove(0),
            signer,
        })
    }

    /// Returns the signer's certificate in DER form.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Signs the message. The signature verifies only for the same `purpose`.
    pub fn sign(&self, purpose: &str, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.signer.sign(&with_context(purpose, message))?)
    }
}

/// Returns true if the key of the DER certificate made the signature. It does not check who issued
/// the certificate.
pub fn verify(certificate: &[u8], purpose: &str, message: &[u8], signature: &[u8]) -> bool {
    provider();
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return false;
    };
    let (public_key, message) = (
        &certificate.public_key().subject_public_key.data,
        with_context(purpose, message),
    );
    let algorithms = provider().signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| {
        algorithm
            .verify_signature(public_key, &message, signature)
            .is_ok()
    })
}

/// The CAs that a machine trusts.
pub struct Authorities(Bundle);

impl Authorities {
    pub fn new(pem: &[u8]) -> Result<Authorities, Error> {
        Bundle::of_cluster(pem).map(Authorities)
    }

    /// Returns true if the key of one of the CAs made the signature.
    pub fn have_signed(&self, purpose: &str, message: &[u8], signature: &[u8]) -> bool {
        self.0
            .certificates()
            .iter()
            .any(|certificate| verify(certificate, purpose, message, signature))
    }

    /// Returns true if one of the CAs issued the DER certificate. The result does not depend on
    /// this machine's clock.
    pub fn have_issued(&self, certificate: &[u8]) -> bool {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return false;
        };
        let begins = Duration::from_secs(
            parsed
                .validity()
                .not_before
                .timestamp()
                .try_into()
                .unwrap_or(0),
        );
        self.0
            .verify(
                Purpose::Client,
                &certificate.into(),
                &[],
                UnixTime::since_unix_epoch(begins),
            )
            .is_ok()
    }
}

/// Returns a random number from the secure generator that TLS uses.
pub fn random() -> u64 {
    let mut bytes = [0; 8];
    provider()
        .secure_random
        .fill(&mut bytes)
        .expect("the kernel has random numbers");
    u64::from_be_bytes(bytes)
}
