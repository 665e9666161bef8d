//! TLS with servers that have no identity of the cluster's: each is known by a CA that somebody
//! names for it.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::VerifierBuilderError;

use crate::bundle::Bundle;
use crate::material::TlsMaterial;
use crate::pem::{Error, chain, key};
use crate::verifier;

/// How a client verifies a server's certificate.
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
    /// A client's configuration, which shows a certificate where there is one. The caller sets ALPN
    /// protocols.
    pub fn client_config(&self, own: Option<&TlsMaterial>) -> Result<ClientConfig, Error> {
        let verifier = if self.anybody {
            verifier::checking(|_| Ok(()))
        } else {
            self.bundle()?
        };
        let builder = crate::client()
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        match own {
            Some(own) => {
                Ok(builder.with_client_auth_cert(chain(&own.certificate)?, key(&own.key)?)?)
            }
            None => Ok(builder.with_no_client_auth()),
        }
    }

    fn bundle(&self) -> Result<Arc<dyn ServerCertVerifier>, Error> {
        let certificates = match self.ca.is_empty() {
            true => MACHINE
                .iter()
                .find_map(|path| chain(&std::fs::read(path).ok()?).ok())
                .unwrap_or_default(),
            false => chain(&self.ca)?,
        };
        let bundle = Bundle::new(certificates);
        if bundle.certificates().is_empty() {
            return Err(VerifierBuilderError::NoRootAnchors.into());
        }
        Ok(bundle.server_verifier())
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::{ServerName, UnixTime};

    use super::*;

    /// As `openssl req -x509` makes it.
    fn signed_by_itself(name: &str) -> rcgen::Certificate {
        let mut parameters =
            rcgen::CertificateParams::new(vec![name.to_owned()]).expect("parameters");
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        parameters
            .self_signed(&rcgen::KeyPair::generate().expect("a key"))
            .expect("signed")
    }

    #[test]
    fn a_certificate_that_is_named_is_trusted_under_its_name() {
        let known = signed_by_itself("hooks.web.svc");
        let trust = Trust {
            ca: known.pem().into_bytes(),
            anybody: false,
        };
        let bundle = trust.bundle().expect("a verifier");
        let verdict = |certificate: &rcgen::Certificate, name: &str| {
            let name = ServerName::try_from(name.to_owned()).expect("a name");
            bundle
                .verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now())
                .map(drop)
        };
        assert_eq!(verdict(&known, "hooks.web.svc"), Ok(()));
        assert!(verdict(&known, "other.web.svc").is_err());
        assert!(verdict(&signed_by_itself("hooks.web.svc"), "hooks.web.svc").is_err());
    }

    #[test]
    fn what_is_no_bundle_is_refused() {
        let trust = Trust {
            ca: b"nothing".to_vec(),
            anybody: false,
        };
        assert!(trust.client_config(None).is_err());
        assert!(
            Trust {
                anybody: true,
                ..trust
            }
            .client_config(None)
            .is_ok()
        );
    }
}
