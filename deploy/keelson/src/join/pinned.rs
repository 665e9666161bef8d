//! TLS with a cluster of which only the hash of its CA is known.

use std::sync::Arc;

use keelson_process::identity::{ClientAuth, TlsMaterial};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use sha2::{Digest, Sha256};

use crate::error::{Error, Result};
use crate::layout::Layout;

/// A name that only the API server's certificate has, whatever address it is reached at.
pub const SERVER: &str = "kubernetes.default.svc";

use super::line::AUTHORITY;

pub fn fingerprint(certificate: &[u8]) -> String {
    hex::encode(&Sha256::digest(certificate)[..AUTHORITY])
}

/// Whether this machine trusts the CA of that hash.
pub fn is_trusted(layout: &Layout, authority: &str) -> bool {
    let all = CertificateDer::pem_file_iter(layout.pki_file("ca", "crt"));
    all.is_ok_and(|all| all.map_while(std::result::Result::ok).any(|known| fingerprint(&known) == authority))
}

pub fn certificate(pem: &str) -> Result<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| Error::tried("read a certificate", error))
}

/// Shows the CA beside the certificate, which clients know already otherwise.
pub fn server(layout: &Layout) -> Result<ServerConfig> {
    let read = |name: &str, extension: &str| {
        let file = layout.pki_file(name, extension);
        std::fs::read(&file).map_err(|error| Error::file("read", &file, error))
    };
    let ca = read("ca", "crt")?;
    let chain = [read("apiserver", "crt")?, ca.clone()].concat();
    let material = TlsMaterial { ca, certificate: chain, key: read("apiserver", "key")? };
    material.server_config(ClientAuth::None).map_err(|error| Error::tried("listen for joining machines", error))
}

pub fn client(authority: &str) -> ClientConfig {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = Pinned { authority: authority.to_owned(), provider: provider.clone() };
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers of every version")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth()
}

/// Trusts the one CA of this hash.
#[derive(Debug)]
struct Pinned {
    authority: String,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> std::result::Result<ServerCertVerified, rustls::Error> {
        let unknown = || rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let authority = others.iter().find(|other| fingerprint(other) == self.authority).ok_or_else(unknown)?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone());
        let verifier = verifier.build().map_err(|_| unknown())?;
        verifier.verify_server_cert(certificate, &[], name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
