//! TLS with servers that have no identity of the cluster's: each is known by a CA that somebody names for it.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use crate::material::{Error, TlsMaterial, chain, key, provider};
use crate::verifier;

/// By what a server is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// CA certificates in PEM; empty: those that the machine knows.
    pub ca: Vec<u8>,
    /// Any certificate is accepted.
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
        provider();
        let verifier = if self.anybody { verifier::checking(|_| Ok(())) } else { self.bundle()? };
        let builder = ClientConfig::builder().dangerous().with_custom_certificate_verifier(verifier);
        match own {
            Some(own) => Ok(builder.with_client_auth_cert(chain(&own.certificate)?, key(&own.key)?)?),
            None => Ok(builder.with_no_client_auth()),
        }
    }

    /// Trusts chains up to the CAs, and what stands in the bundle itself: a certificate that signed itself is trusted so, also one
    /// that calls itself a CA, as most tools make them.
    fn bundle(&self) -> Result<Arc<dyn ServerCertVerifier>, Error> {
        let certificates = match self.ca.is_empty() {
            true => MACHINE.iter().find_map(|path| chain(&std::fs::read(path).ok()?).ok()).unwrap_or_default(),
            false => chain(&self.ca)?,
        };
        let mut roots = RootCertStore::empty();
        // One that cannot be read does not take the others along.
        roots.add_parsable_certificates(certificates.iter().cloned());
        let chains = WebPkiServerVerifier::builder(Arc::new(roots)).build()?;
        let named = if self.ca.is_empty() { Vec::new() } else { certificates };
        Ok(verifier::checking(move |server| match server.verify_by(&*chains) {
            Err(_) if named.iter().any(|named| named == server.leaf) => {
                verify_server_name(&ParsedCertificate::try_from(server.leaf)?, server.name)?;
                is_valid_at(server.leaf, server.now.as_secs()).then_some(()).ok_or(CertificateError::Expired.into())
            }
            verdict => verdict,
        }))
    }
}

/// Whether a certificate in DER form is valid at a time, in seconds since the epoch.
fn is_valid_at(der: &[u8], seconds: u64) -> bool {
    let time = i64::try_from(seconds).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    let certificate = X509Certificate::from_der(der).ok();
    time.zip(certificate).is_some_and(|(time, (_, certificate))| certificate.validity().is_valid_at(time))
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::{ServerName, UnixTime};

    use super::*;

    /// As `openssl req -x509` makes it.
    fn signed_by_itself(name: &str) -> rcgen::Certificate {
        let mut parameters = rcgen::CertificateParams::new(vec![name.to_owned()]).expect("parameters");
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        parameters.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("signed")
    }

    #[test]
    fn a_certificate_that_is_named_is_trusted_under_its_name() {
        provider();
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
