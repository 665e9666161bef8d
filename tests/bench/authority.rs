//! A CA of the benchmark's own, by which an API server knows any user.

use std::path::{Path, PathBuf};

use keelson_harness::Result;
use keelson_process::identity::TlsFiles;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Writes `ca.crt` into the directory.
    pub fn create(directory: &Path) -> Result<Authority> {
        let (key, mut ca) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            CertificateParams::new(Vec::new())?,
        );
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        std::fs::write(directory.join("ca.crt"), ca.self_signed(&key)?.pem())?;
        Ok(Authority {
            directory: directory.to_owned(),
            issuer: Issuer::new(ca, key),
        })
    }

    /// Also good for a server at `localhost`. `group` may be empty.
    pub fn issue(&self, name: &str, group: &str) -> Result<TlsFiles> {
        let (key, mut parameters) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            CertificateParams::new(vec!["localhost".to_owned()])?,
        );
        parameters.distinguished_name.push(DnType::CommonName, name);
        if !group.is_empty() {
            parameters
                .distinguished_name
                .push(DnType::OrganizationName, group);
        }
        let file = |name: &str| self.directory.join(name);
        let files = TlsFiles::new(
            file("ca.crt"),
            file(&format!("{name}.crt")),
            file(&format!("{name}.key")),
        );
        std::fs::write(
            &files.certificate,
            parameters.signed_by(&key, &self.issuer)?.pem(),
        )?;
        std::fs::write(&files.key, key.serialize_pem())?;
        Ok(files)
    }
}
