//! TLS with servers that have no identity of the cluster's: each is known by a CA that somebody names for it.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::files::{Error, TlsMaterial, chain, key};
use super::peer;

/// By what a server is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// CA certificates in PEM; empty: those that the machine knows.
    pub ca: Vec<u8>,
    /// Whoever answers is the right one.
    pub anybody: bool,
}

/// Where systems keep the CAs that they know.
const MACHINE: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

impl Trust {
    /// A client's configuration, which shows a certificate where there is one. The caller sets ALPN protocols.
    pub fn client_config(&self, own: Option<&TlsMaterial>) -> Result<ClientConfig, Error> {
        crate::process::identity_provider();
        let verifier: Arc<dyn ServerCertVerifier> =
            if self.anybody { Arc::new(Anybody(provider())) } else { Arc::new(self.bundle()?) };
        let builder = ClientConfig::builder().dangerous().with_custom_certificate_verifier(verifier);
        match own {
            Some(own) => Ok(builder.with_client_auth_cert(chain(&own.certificate)?, key(&own.key)?)?),
            None => Ok(builder.with_no_client_auth()),
        }
    }

    fn bundle(&self) -> Result<Bundle, Error> {
        let certificates = match self.ca.is_empty() {
            true => MACHINE.iter().find_map(|path| chain(&std::fs::read(path).ok()?).ok()).unwrap_or_default(),
            false => chain(&self.ca)?,
        };
        let mut roots = RootCertStore::empty();
        // One that cannot be read does not take the others along.
        roots.add_parsable_certificates(certificates.iter().cloned());
        let chains = WebPkiServerVerifier::builder(Arc::new(roots)).build()?;
        let named = if self.ca.is_empty() { Vec::new() } else { certificates };
        Ok(Bundle { chains, named })
    }
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().expect("it was installed before").clone()
}

/// Chains up to the CAs, and what stands in the bundle itself: a certificate that signed itself is trusted so, also one that
/// calls itself a CA, as most tools make them.
#[derive(Debug)]
struct Bundle {
    chains: Arc<WebPkiServerVerifier>,
    named: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Bundle {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(_) if self.named.iter().any(|named| named == certificate) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                match peer::is_valid_at(certificate, now.as_secs()) {
                    true => Ok(ServerCertVerified::assertion()),
                    false => Err(CertificateError::Expired.into()),
                }
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Encryption without a question who it is.
#[derive(Debug)]
struct Anybody(Arc<CryptoProvider>);

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `openssl req -x509` makes it.
    fn signed_by_itself(name: &str) -> rcgen::Certificate {
        let mut parameters = rcgen::CertificateParams::new(vec![name.to_owned()]).expect("parameters");
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        parameters.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("signed")
    }

    #[test]
    fn a_certificate_that_is_named_is_trusted_under_its_name() {
        crate::process::identity_provider();
        let known = signed_by_itself("hooks.web.svc");
        let trust = Trust { ca: known.pem().into_bytes(), anybody: false };
        let bundle = trust.bundle().expect("a verifier");
        let verdict = |certificate: &rcgen::Certificate, name: &str| {
            let name = ServerName::try_from(name.to_owned()).expect("a name");
            bundle.verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now()).map(drop)
        };
        assert_eq!(verdict(&known, "hooks.web.svc"), Ok(()));
        assert!(verdict(&known, "other.web.svc").is_err());
        assert!(verdict(&signed_by_itself("hooks.web.svc"), "hooks.web.svc").is_err());
    }

    #[test]
    fn what_is_no_bundle_is_refused() {
        let trust = Trust { ca: b"nothing".to_vec(), anybody: false };
        assert!(trust.client_config(None).is_err());
        assert!(Trust { anybody: true, ..trust }.client_config(None).is_ok());
    }
}
