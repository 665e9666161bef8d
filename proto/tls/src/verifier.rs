//! Verifiers for TLS clients that do not simply follow a server's chain to a CA.

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// What a server has presented, for which name, and when.
pub struct Presented<'a> {
    pub leaf: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    pub name: &'a ServerName<'a>,
    pub now: UnixTime,
}

type Check = Box<dyn Fn(&Presented<'_>) -> Result<(), Error> + Send + Sync>;

/// Accepts a server that passes the check, and proves that it has the key of its certificate.
pub fn checking(
    check: impl Fn(&Presented<'_>) -> Result<(), Error> + Send + Sync + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier {
        check: Some(Box::new(check)),
        algorithms: algorithms(),
    })
}

/// Encryption without authentication. The signature of a key that nobody vouches for proves
/// nothing, and to check it rustls would have to parse the certificate, which it cannot for
/// version 1.
pub fn any_certificate() -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier {
        check: None,
        algorithms: algorithms(),
    })
}

pub fn algorithms() -> WebPkiSupportedAlgorithms {
    aws_lc_rs::default_provider().signature_verification_algorithms
}

struct Verifier {
    check: Option<Check>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Debug for Verifier {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str("Verifier")
    }
}

macro_rules! signatures {
    ($($verify:ident),*) => {
        $(fn $verify(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            match self.check {
                Some(_) => $verify(message, certificate, signed, &self.algorithms),
                None => Ok(HandshakeSignatureValid::assertion()),
            }
        })*
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(check) = &self.check {
            check(&Presented {
                leaf,
                intermediates,
                name,
                now,
            })?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signatures!(verify_tls12_signature, verify_tls13_signature);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
