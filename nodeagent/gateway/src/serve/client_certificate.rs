//! Asks a client for its certificate in the handshake, and reads what it presents.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use http::HeaderValue;
use keelson_process::identity::{verifier, x509::parse};
use keelson_routing::middleware::{Authority, ClientAuth, Rejection};
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::distinguished_name::rfc_2253;

/// The CAs' names are hints, and a handshake has no room for many.
const HINT_BYTES: usize = 16 << 10;
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(verifier::algorithms);
/// What a client has presented when it was asked, which may be nothing.
pub struct Presented {
    pub chain: Arc<[CertificateDer<'static>]>,
    pub checked: Mutex<Option<Arc<Checked>>>,
}

pub struct Checked {
    pub by: (Arc<ClientAuth>, Arc<Authority>),
    /// It is None if the client has presented no certificate.
    pub outcome: Option<Result<(), Rejection>>,
    pub is_admitted: bool,
    /// For the backend: the outcome, the subject, the issuer and the certificate, as far as there
    /// are any.
    pub values: Vec<HeaderValue>,
}

impl Presented {
    pub fn new(chain: Option<&[CertificateDer<'static>]>) -> Presented {
        Presented {
            chain: chain.unwrap_or_default().into(),
            checked: Mutex::default(),
        }
    }
}

pub fn examine(
    chain: &[CertificateDer<'_>],
    auth: Arc<ClientAuth>,
    authority: Arc<Authority>,
) -> Checked {
    let outcome = (!chain.is_empty()).then(|| authority.verify(chain, auth.depth));
    // These are nginx's words. No other rejection than that of an unknown issuer reaches a backend.
    let verified = outcome.map_or("NONE", |it| {
        if it.is_ok() {
            "SUCCESS"
        } else {
            "FAILED:unable to verify the first certificate"
        }
    });
    let mut values = vec![verified.to_owned()];
    if let Some((der, own)) = chain.first().and_then(|der| Some((der, parse(der).ok()?))) {
        values.extend([
            rfc_2253(own.subject()),
            rfc_2253(own.issuer()),
            escaped_pem(der),
        ]);
    }
    let is_admitted = auth.admits(values.get(1).map_or("", String::as_str));
    let values = values
        .into_iter()
        .map_while(|value| value.try_into().ok())
        .collect();
    Checked {
        by: (auth, authority),
        outcome,
        is_admitted,
        values,
    }
}

/// As nginx's `$ssl_client_escaped_cert`.
fn escaped_pem(der: &[u8]) -> String {
    let lines = der
        .chunks(48)
        .map(|line| base64::engine::general_purpose::STANDARD.encode(line) + "%0A");
    let body = lines
        .collect::<String>()
        .replace('+', "%2B")
        .replace('/', "%2F")
        .replace('=', "%3D");
    format!("-----BEGIN%20CERTIFICATE-----%0A{body}-----END%20CERTIFICATE-----%0A")
}

/// Asks for a certificate, and takes any whose key has signed the handshake.
#[derive(Debug)]
pub struct Asking(Vec<DistinguishedName>);

impl Asking {
    pub fn new(authority: &Authority) -> Asking {
        let names = authority.bundle().subjects();
        let fits = names.iter().map(|name| name.as_ref().len()).sum::<usize>() <= HINT_BYTES;
        Asking(if fits { names.to_vec() } else { Vec::new() })
    }
}

/// rustls would parse the certificate itself, which it cannot for version 1.
impl ClientCertVerifier for Asking {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.0
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = parse(certificate)?;
        let key = &parsed.public_key().subject_public_key.data;
        let mut algorithms = ALGORITHMS
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, all)| *all);
        let is_valid = algorithms.any(|algorithm| {
            algorithm
                .verify_signature(key, message, signed.signature())
                .is_ok()
        });
        is_valid
            .then(HandshakeSignatureValid::assertion)
            .ok_or_else(|| CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(certificate)?.public_key().raw.to_vec().into();
        rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
