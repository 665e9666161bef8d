//! The administrator's Secrets in `kube-system`. Pure.
//!
//! No message quotes a value of theirs, because tenants read the messages.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use k8s_openapi::api::core::v1::Secret;
use keelson_routing::cached;
use keelson_routing::meta::Meta;
use serde::Deserialize;

pub const BINDING_SECRET: &str = "keelson-acme-eab";
/// The name of each Secret with credentials for DNS-01 begins so.
pub const DNS_SECRET: &str = "keelson-acme-dns";

cached!(Credentials);

/// A Secret of `kube-system`. Only those with credentials keep their data.
#[derive(Deserialize)]
#[serde(from = "Secret")]
pub struct Credentials {
    pub meta: Meta,
    data: BTreeMap<String, String>,
}

impl From<Secret> for Credentials {
    fn from(Secret { metadata, data, .. }: Secret) -> Credentials {
        let mut this = Credentials {
            meta: Meta::from(&metadata),
            data: BTreeMap::new(),
        };
        if this.is_for_acme() {
            for (key, value) in data.into_iter().flatten() {
                this.data.insert(
                    key,
                    keelson_formats::text::decode(&value.0)
                        .unwrap_or_default()
                        .trim()
                        .to_owned(),
                );
            }
        }
        this
    }
}

impl Credentials {
    pub fn is_for_acme(&self) -> bool {
        *self.meta.key.name == *BINDING_SECRET || self.meta.key.name.starts_with(DNS_SECRET)
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.data
            .get(key)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    pub fn require(&self, key: &str) -> Result<&str, String> {
        self.get(key)
            .ok_or_else(|| self.mistake(&format!("it needs the key {key}")))
    }

    pub fn mistake(&self, what: &str) -> String {
        format!(
            "An administrator has to correct the Secret {}: {what}",
            self.meta.key
        )
    }
}

pub fn is_https(url: &str) -> bool {
    url.starts_with("https://") && url.parse::<http::Uri>().is_ok()
}

/// Keys are handed out in both alphabets, with and without padding.
pub fn base64_of(text: &str) -> Option<Vec<u8>> {
    let plain: String = text.split_whitespace().collect();
    BASE64_URL_SAFE_NO_PAD
        .decode(
            plain
                .trim_end_matches('=')
                .replace('+', "-")
                .replace('/', "_"),
        )
        .ok()
}
