//! Certificates and keys in PEM, and the rustls configurations made of them.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// What cannot be used as an identity, and why.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{what} is not usable PEM: {reason}")]
    Pem { what: String, reason: String },
    #[error("certificate and key do not make a TLS configuration: {0}")]
    Configuration(#[from] rustls::Error),
    #[error("the CA certificates cannot verify clients: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// Whether a server asks its clients for certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Required,
    Optional,
    None,
}

/// One identity in PEM, in memory.
#[derive(Clone)]
pub struct TlsMaterial {
    pub ca: Vec<u8>,
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

impl TlsMaterial {
    pub fn server_config(&self, client_auth: ClientAuth) -> Result<ServerConfig, Error> {
        provider();
        let builder = ServerConfig::builder().with_client_cert_verifier(client_verifier(&self.ca, client_auth)?);
        Ok(builder.with_single_cert(chain(&self.certificate)?, key(&self.key)?)?)
    }

    pub fn client_config(&self) -> Result<ClientConfig, Error> {
        provider();
        let builder = ClientConfig::builder().with_root_certificates(roots(&self.ca)?);
        Ok(builder.with_client_auth_cert(chain(&self.certificate)?, key(&self.key)?)?)
    }
}

pub fn client_verifier(ca: &[u8], client_auth: ClientAuth) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let builder = || roots(ca).map(|roots| WebPkiClientVerifier::builder(Arc::new(roots)));
    Ok(match client_auth {
        ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
        ClientAuth::Optional => builder()?.allow_unauthenticated().build()?,
        ClientAuth::Required => builder()?.build()?,
    })
}

/// Makes aws-lc-rs the process's provider of cryptography, unless it has one, and returns the one that it has.
pub fn provider() -> Arc<CryptoProvider> {
    if CryptoProvider::get_default().is_none() {
        // An error says that another thread has been quicker.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    }
    CryptoProvider::get_default().expect("one is installed by now").clone()
}

pub fn chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let invalid = |reason: String| Error::Pem { what: "the certificate".to_owned(), reason };
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|error| invalid(error.to_string()))?;
    if chain.is_empty() {
        return Err(invalid("it holds no CERTIFICATE block".to_owned()));
    }
    Ok(chain)
}

pub fn key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem)
        .map_err(|error| Error::Pem { what: "the private key".to_owned(), reason: error.to_string() })
}

pub fn roots(pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in chain(pem)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}
