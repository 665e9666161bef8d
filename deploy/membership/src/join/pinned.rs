//! TLS with a cluster of which only the hash of its CA is known.

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_process::identity::{ClientAuth, TlsMaterial};
use keelson_terminal::{Error, Result};
use keelson_tls::Bundle;
use keelson_tls::verifier::{self, Presented};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, ClientConfig, ServerConfig};
use sha2::{Digest, Sha256};

use super::line::AUTHORITY;

/// A name that only the API server's certificate has, whatever address it is reached at.
pub const SERVER: &str = "kubernetes.default.svc";

pub fn fingerprint(certificate: &[u8]) -> String {
    hex::encode(&Sha256::digest(certificate)[..AUTHORITY])
}

/// Whether this machine trusts the CA of that hash.
pub fn is_trusted(layout: &Layout, authority: &str) -> bool {
    let all = CertificateDer::pem_file_iter(layout.pki_file("ca", "crt"));
    all.is_ok_and(|all| {
        all.map_while(Result::ok)
            .any(|known| fingerprint(&known) == authority)
    })
}

pub fn certificate(pem: &str) -> Result<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| Error::tried("read a certificate", error))
}

/// Shows the CA beside the certificate, which clients know already otherwise.
pub fn server(layout: &Layout) -> Result<ServerConfig> {
    let read = |name: &str, extension: &str| files::read(&layout.pki_file(name, extension));
    let ca = read("ca", "crt")?;
    let chain = [read("apiserver", "crt")?, ca.clone()].concat();
    let material = TlsMaterial {
        ca,
        certificate: chain,
        key: read("apiserver", "key")?,
    };
    material
        .server_config(ClientAuth::None)
        .map_err(|error| Error::tried("listen for joining machines", error))
}

/// Trusts the one CA of this hash.
pub fn client(authority: &str) -> ClientConfig {
    let authority = authority.to_owned();
    let verifier = verifier::checking(move |server| {
        let unknown = || rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let found = server
            .intermediates
            .iter()
            .find(|other| fingerprint(other) == authority)
            .ok_or_else(unknown)?;
        Bundle::new([found.clone().into_owned()])
            .undated()
            .verify_server(&Presented {
                intermediates: &[],
                ..*server
            })
    });
    keelson_tls::client()
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth()
}
