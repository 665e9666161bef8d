//! Secrets and ConfigMaps, of which only certificates, CAs and password files are kept.

use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1 as api;
use keelson_routing::meta::{Meta, annotation};
use keelson_routing::middleware::Authority;
use keelson_routing::{cached, certificate};
use serde::Deserialize;
use x509_parser::extensions::ParsedExtension;

use super::bodies::{Body, MAX_UNUSED_BYTES};

/// On a Secret that ACME has filled: the directory, and the hosts that were ordered.
pub const ORDERED: &str = "keelson.dev/acme-order";

cached!(Secret, ConfigMap);

#[derive(Deserialize)]
#[serde(from = "api::Secret")]
pub struct Secret {
    pub meta: Meta,
    /// The key `auth`.
    pub passwords: Option<ByteString>,
    pub ordered: Option<String>,
    pub is_immutable: bool,
    pair: Option<Box<Pair>>,
    authorities: Option<Box<Authorities>>,
    is_dropped: bool,
}

#[derive(Deserialize)]
#[serde(from = "api::ConfigMap")]
pub struct ConfigMap {
    pub meta: Meta,
    authorities: Option<Box<Authorities>>,
    is_dropped: bool,
}

/// For the certificates of clients, or of backends.
pub struct Authorities {
    pub certificates: ByteString,
    /// Empty if there is no list.
    pub revocations: ByteString,
    fault: OnceLock<Option<&'static str>>,
}

pub struct Pair {
    pub chain: ByteString,
    pub key: ByteString,
    /// Found out once, and only for those in use.
    fault: OnceLock<Option<String>>,
    leaf: OnceLock<Option<Leaf>>,
}

/// The first certificate of a chain.
pub struct Leaf {
    /// Unix seconds.
    pub begins: i64,
    pub ends: i64,
    /// What an ACME server knows it by (RFC 9773, 4.1).
    pub id: Option<Arc<str>>,
}

impl From<api::Secret> for Secret {
    fn from(
        api::Secret {
            metadata,
            data,
            immutable,
            ..
        }: api::Secret,
    ) -> Secret {
        let mut data = data.unwrap_or_default();
        let pair = data.remove("tls.crt").zip(data.remove("tls.key"));
        Secret {
            meta: Meta::from(&metadata),
            passwords: data.remove("auth"),
            ordered: annotation(&metadata, ORDERED).map(str::to_owned),
            authorities: data
                .remove("ca.crt")
                .map(|all| Authorities::new(all, data.remove("ca.crl").unwrap_or_default())),
            is_immutable: immutable == Some(true),
            is_dropped: false,
            pair: pair.map(|(chain, key)| {
                Box::new(Pair {
                    chain,
                    key,
                    fault: OnceLock::new(),
                    leaf: OnceLock::new(),
                })
            }),
        }
    }
}

impl From<api::ConfigMap> for ConfigMap {
    fn from(api::ConfigMap { metadata, data, .. }: api::ConfigMap) -> ConfigMap {
        let certificates = data
            .and_then(|mut data| data.remove("ca.crt"))
            .map(|all| ByteString(all.into_bytes()));
        ConfigMap {
            meta: Meta::from(&metadata),
            authorities: certificates.map(|all| Authorities::new(all, ByteString::default())),
            is_dropped: false,
        }
    }
}

impl Body for Secret {
    fn drop_if_large(&mut self) {
        let bytes = self
            .passwords
            .as_ref()
            .map_or(0, |passwords| passwords.0.len())
            + self
                .pair
                .as_ref()
                .map_or(0, |pair| pair.chain.0.len() + pair.key.0.len())
            + self.authorities.as_deref().map_or(0, Authorities::bytes);
        if bytes > MAX_UNUSED_BYTES {
            (self.passwords, self.pair, self.authorities, self.is_dropped) =
                (None, None, None, true);
        }
    }

    fn is_dropped(&self) -> bool {
        self.is_dropped
    }
}

impl Body for ConfigMap {
    fn drop_if_large(&mut self) {
        self.is_dropped |= self
            .authorities
            .take_if(|all| all.bytes() > MAX_UNUSED_BYTES)
            .is_some();
    }

    fn is_dropped(&self) -> bool {
        self.is_dropped
    }
}

impl Authorities {
    fn bytes(&self) -> usize {
        self.certificates.0.len() + self.revocations.0.len()
    }

    fn new(certificates: ByteString, revocations: ByteString) -> Box<Authorities> {
        Box::new(Authorities {
            certificates,
            revocations,
            fault: OnceLock::new(),
        })
    }

    fn checked(own: Option<&Authorities>) -> Result<&Authorities, &'static str> {
        let own = own.ok_or("it needs the key ca.crt")?;
        let revocations = Some(&own.revocations.0[..]).filter(|list| !list.is_empty());
        own.fault
            .get_or_init(|| Authority::load(&own.certificates.0, revocations).err())
            .map_or(Ok(own), Err)
    }
}

impl ConfigMap {
    /// The error says what is wrong with them.
    pub fn authorities(&self) -> Result<&Authorities, &'static str> {
        Authorities::checked(self.authorities.as_deref())
    }
}

impl Secret {
    /// The error says what is wrong with them.
    pub fn authorities(&self) -> Result<&Authorities, &'static str> {
        Authorities::checked(self.authorities.as_deref())
    }

    /// The error says what is wrong with it.
    pub fn certificate(&self) -> Result<&Pair, &str> {
        let pair = self
            .pair
            .as_deref()
            .ok_or("it needs the keys tls.crt and tls.key")?;
        pair.fault
            .get_or_init(|| certificate::load(&pair.chain.0, &pair.key.0).err())
            .as_deref()
            .map_or(Ok(pair), Err)
    }
}

impl Pair {
    pub fn leaf(&self) -> Option<&Leaf> {
        self.leaf.get_or_init(|| Leaf::of(&self.chain.0)).as_ref()
    }
}

impl Leaf {
    /// `chain` is PEM.
    pub fn of(chain: &[u8]) -> Option<Leaf> {
        /// It goes into a URL. A serial number has up to 20 bytes, and the ID of a key is a hash.
        const MAX_ID_LENGTH: usize = 128;
        let (_, pem) = x509_parser::pem::parse_x509_pem(chain).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let issuer = certificate.iter_extensions().find_map(|extension| {
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(issuer) => issuer.key_identifier.as_ref(),
                _ => None,
            }
        });
        let id = issuer.map(|it| {
            [it.0, certificate.raw_serial()]
                .map(|it| BASE64_URL_SAFE_NO_PAD.encode(it))
                .join(".")
        });
        let validity = certificate.validity();
        let (begins, ends) = (
            validity.not_before.timestamp(),
            validity.not_after.timestamp(),
        );
        Some(Leaf {
            begins,
            ends,
            id: id.filter(|id| id.len() <= MAX_ID_LENGTH).map(Arc::from),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_values_are_dropped() {
        for (bytes, is_large) in [(2 << 10, false), (200 << 10, true)] {
            let data = ["tls.crt", "tls.key", "ca.crt", "auth"]
                .map(|key| (key.to_owned(), ByteString(vec![0; bytes])));
            let mut secret = Secret::from(api::Secret {
                data: Some(data.into()),
                ..Default::default()
            });
            secret.drop_if_large();
            let kept = [
                secret.pair.is_some(),
                secret.authorities.is_some(),
                secret.passwords.is_some(),
            ];
            assert_eq!((secret.is_dropped(), kept), (is_large, [!is_large; 3]));

            let data = [("ca.crt".to_owned(), "x".repeat(bytes))];
            let mut config_map = ConfigMap::from(api::ConfigMap {
                data: Some(data.into()),
                ..Default::default()
            });
            config_map.drop_if_large();
            assert_eq!(
                (config_map.is_dropped(), config_map.authorities.is_some()),
                (is_large, !is_large)
            );
        }
    }
}
