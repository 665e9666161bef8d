//! What a certificate says of itself.

use std::net::IpAddr;

use jiff::Timestamp;
use keelson_process::identity::incarnation::Component;
use keelson_process::identity::revocation;
use keelson_terminal::{Error, Result};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{GeneralName, Pem, parse_x509_certificate};

use crate::cluster::Layout;
use crate::files;

#[derive(Clone, Debug, Default)]
pub struct Certificate {
    /// Common names. No two CAs of a cluster have the same.
    pub name: String,
    pub issuer: String,
    pub addresses: Vec<IpAddr>,
    pub begins: Timestamp,
    pub ends: Timestamp,
    /// When the certificate was issued, in milliseconds since the epoch. If the serial number does
    /// not say, this is the start of its validity.
    pub issued_at: i64,
    /// The SHA-256 digest of the public key, in hex.
    pub key_sha256: String,
    pub incarnation: u64,
}

impl Certificate {
    pub fn is_revoked_by(&self, entry: &revocation::Entry) -> bool {
        entry.covers(&self.name, &self.key_sha256, self.issued_at)
    }

    /// All that can be read of a text in PEM.
    pub fn all(pem: &str) -> Vec<Self> {
        Pem::iter_from_buffer(pem.as_bytes())
            .map_while(|block| Self::of_der(&block.ok()?.contents))
            .collect()
    }

    /// The first in `<name>.crt`. Of the CAs that is the one that signs.
    pub fn read(layout: &Layout, name: &str) -> Result<Self> {
        let file = layout.pki_file(name, "crt");
        let first = Self::all(&files::text(&file)?).into_iter().next();
        first.ok_or_else(|| {
            Error::new(format!("{} holds no certificate", file.display()))
                .hint("take it from a backup")
        })
    }

    pub fn of_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let [name, issuer] = [certificate.subject(), certificate.issuer()].map(|name| {
            name.iter_common_name()
                .next()
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned()
        });
        let names = certificate.subject_alternative_name().ok()?;
        let addresses = names
            .iter()
            .flat_map(|names| &names.value.general_names)
            .filter_map(|name| match *name {
                GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d])),
                GeneralName::IPAddress(bytes) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
                _ => None,
            });
        let begins = Timestamp::from_second(certificate.validity().not_before.timestamp()).ok()?;
        Some(Self {
            name,
            issuer,
            addresses: addresses.collect(),
            begins,
            issued_at: revocation::issued_at(certificate.raw_serial())
                .unwrap_or(begins.as_millisecond()),
            key_sha256: hex::encode(Sha256::digest(certificate.public_key().raw)),
            incarnation: Component::of_certificate(der)
                .map_or(0, |component| component.incarnation),
            ends: Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()?,
        })
    }

    /// After half of its life, so that a machine may be off for months.
    pub fn renewal(&self) -> Timestamp {
        self.begins + self.ends.duration_since(self.begins) / 2
    }

    /// Whether it need not be replaced. One that has not begun was made while the clock was wrong.
    pub fn is_fresh(&self, signer: &Certificate, now: Timestamp) -> bool {
        self.issuer == signer.name && (self.begins..self.renewal()).contains(&now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_fresh_in_the_first_half_of_its_life_and_under_its_own_ca() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let ca = |name: &str| Certificate {
            name: name.to_owned(),
            ..Certificate::default()
        };
        let certificate = Certificate {
            issuer: "old".to_owned(),
            begins: at(100),
            ends: at(200),
            ..ca("leaf")
        };
        let fresh = [99, 100, 149, 150, 999].map(|now| certificate.is_fresh(&ca("old"), at(now)));
        assert_eq!(fresh, [false, true, true, false, false]);
        assert!(!certificate.is_fresh(&ca("new"), at(100)));
    }
}
