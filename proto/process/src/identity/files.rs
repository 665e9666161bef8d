//! Certificates and keys in PEM files.

use std::path::{Path, PathBuf};

use keelson_tls::{Error, TlsMaterial};

/// Paths of one identity: the CA that peers are verified by, and the own certificate (chain) and
/// key.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl TlsFiles {
    pub fn new(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        Self {
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
        }
    }

    /// Reads the three files into memory.
    pub fn load(&self) -> Result<TlsMaterial, Error> {
        Ok(TlsMaterial {
            ca: read(&self.ca)?,
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
        })
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    keelson_formats::text::read_bytes(path).map_err(|source| Error::Read {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use keelson_tls::{ClientAuth, chain};

    use super::*;
    use crate::identity::Identity;

    pub fn material() -> TlsMaterial {
        let ca_key = rcgen::KeyPair::generate().expect("a key");
        let mut ca = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let ca_certificate = ca.self_signed(&ca_key).expect("self-signed");
        let issuer = rcgen::Issuer::new(ca, ca_key);
        let leaf_key = rcgen::KeyPair::generate().expect("a key");
        let mut leaf =
            rcgen::CertificateParams::new(vec!["localhost".to_owned()]).expect("parameters");
        leaf.distinguished_name
            .push(rcgen::DnType::CommonName, "system:node:one");
        leaf.distinguished_name
            .push(rcgen::DnType::OrganizationName, "system:nodes");
        let certificate = leaf.signed_by(&leaf_key, &issuer).expect("signed");
        TlsMaterial {
            ca: ca_certificate.pem().into_bytes(),
            certificate: certificate.pem().into_bytes(),
            key: leaf_key.serialize_pem().into_bytes(),
        }
    }

    #[test]
    fn one_identity_serves_and_calls_and_is_read_back() {
        let material = material();
        material
            .server_config(ClientAuth::Required)
            .expect("a server");
        material.client_config().expect("a client");
        let der = &chain(&material.certificate).expect("a chain")[0];
        let identity = Identity::of_certificate(der).expect("an identity");
        assert_eq!(
            identity,
            Identity {
                common_name: "system:node:one".into(),
                organizations: vec!["system:nodes".into()]
            }
        );
    }

    #[test]
    fn an_empty_file_is_named_as_such() {
        let broken = TlsMaterial {
            certificate: Vec::new(),
            ..material()
        };
        let error = broken.client_config().expect_err("refused");
        assert!(
            error.to_string().contains("no CERTIFICATE block"),
            "{error}"
        );
    }
}
