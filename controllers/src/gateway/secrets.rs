//! Secrets, of which only certificates and password files are kept.

use std::sync::OnceLock;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1 as api;
use keelson_routing::meta::{Meta, annotation};
use keelson_routing::{cached, certificate};
use serde::Deserialize;

/// On a Secret that ACME has filled: the directory, and the hosts that were ordered.
pub const ORDERED: &str = "keelson.dev/acme-order";

cached!(Secret);

#[derive(Deserialize)]
#[serde(from = "api::Secret")]
pub struct Secret {
    pub meta: Meta,
    /// The key `auth`.
    pub passwords: Option<ByteString>,
    pub ordered: Option<String>,
    pair: Option<Box<Pair>>,
}

pub struct Pair {
    pub chain: ByteString,
    pub key: ByteString,
    /// Found out once, and only for those in use.
    fault: OnceLock<Option<String>>,
}

impl From<api::Secret> for Secret {
    fn from(api::Secret { metadata, data, .. }: api::Secret) -> Secret {
        let mut data = data.unwrap_or_default();
        let pair = data.remove("tls.crt").zip(data.remove("tls.key"));
        Secret {
            meta: Meta::from(&metadata),
            passwords: data.remove("auth"),
            ordered: annotation(&metadata, ORDERED).map(str::to_owned),
            pair: pair.map(|(chain, key)| Box::new(Pair { chain, key, fault: OnceLock::new() })),
        }
    }
}

impl Secret {
    /// The error says what is wrong with it.
    pub fn certificate(&self) -> Result<&Pair, &str> {
        let pair = self.pair.as_deref().ok_or("it needs the keys tls.crt and tls.key")?;
        pair.fault.get_or_init(|| certificate::load(&pair.chain.0, &pair.key.0).err()).as_deref().map_or(Ok(pair), Err)
    }
}
