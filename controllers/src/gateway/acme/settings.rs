//! What the administrator has set in `kube-system`: the directory in a ConfigMap, and credentials in Secrets. Pure.
//!
//! No message quotes a value of those Secrets, because tenants read the messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use keelson_routing::cached;
use keelson_routing::meta::Meta;
use keelson_routing::published::NAMESPACE;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::dns::Provider;

pub const CONFIG_MAP: &str = "keelson-acme";
pub const BINDING_SECRET: &str = "keelson-acme-eab";
/// The name of each Secret with credentials for DNS-01 begins so.
pub const DNS_SECRET: &str = "keelson-acme-dns";
/// A third of the 300 that Let's Encrypt allows an account in three hours.
const ORDERS: usize = 100;
/// Half of the 50 that it allows a domain in a week.
const CERTIFICATES: usize = 25;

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
        let mut this = Credentials { meta: Meta::from(&metadata), data: BTreeMap::new() };
        if this.is_for_acme() {
            for (key, value) in data.into_iter().flatten() {
                this.data.insert(key, keelson_formats::text::decode(&value.0).unwrap_or_default().trim().to_owned());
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
        self.data.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn require(&self, key: &str) -> Result<&str, String> {
        self.get(key).ok_or_else(|| self.mistake(&format!("it needs the key {key}")))
    }

    pub fn mistake(&self, what: &str) -> String {
        format!("An administrator has to correct the Secret {}: {what}", self.meta.key)
    }
}

pub struct Settings {
    /// Changes with each edit of the ConfigMap or of the Secrets.
    pub version: String,
    pub server: Result<Arc<Server>, String>,
    pub providers: Vec<Arc<Provider>>,
    /// What is taken out of messages.
    pub confidential: Vec<String>,
}

/// The ACME server, and each namespace's share of its rate limits.
pub struct Server {
    pub directory: String,
    pub email: Option<String>,
    /// PEM of a further CA for the directory's own certificate.
    pub ca: Option<String>,
    /// For external account binding (RFC 8555, 7.3.4): the key's ID, and the key. Only a new account needs it.
    pub binding: Result<Option<(String, Vec<u8>)>, String>,
    pub orders_per_namespace: usize,
    pub certificates_per_namespace: usize,
}

impl Settings {
    pub fn version(config: Option<&ConfigMap>, secrets: &[&Credentials]) -> String {
        let of_config = config.and_then(|config| config.metadata.resource_version.as_deref()).unwrap_or_default();
        secrets.iter().fold(of_config.to_owned(), |text, secret| text + " " + &secret.meta.version)
    }

    pub fn read(config: Option<&ConfigMap>, secrets: &[&Credentials]) -> Settings {
        let binding = secrets.iter().copied().find(|secret| *secret.meta.key.name == *BINDING_SECRET);
        let of_dns = secrets.iter().filter(|secret| secret.meta.key.name.starts_with(DNS_SECRET));
        let keys = secrets.iter().flat_map(|it| ["hmac-key", "tsig-secret", "cloudflare-token"].map(|key| it.get(key)));
        Settings {
            version: Settings::version(config, secrets),
            server: Server::read(config, binding).map(Arc::new),
            providers: of_dns.map(|secret| Arc::new(Provider::read(secret))).collect(),
            confidential: keys.flatten().map(str::to_owned).collect(),
        }
    }

    /// That of the longest domain which contains the name, and that domain.
    pub fn provider(&self, name: &str) -> Option<(&Arc<Provider>, &str)> {
        let all = self.providers.iter().rev().filter_map(|provider| Some((provider, provider.domain_of(name)?)));
        all.max_by_key(|(_, domain)| domain.len())
    }
}

impl Server {
    fn read(config: Option<&ConfigMap>, binding: Option<&Credentials>) -> Result<Server, String> {
        let get = |key: &str| Some(config?.data.as_ref()?.get(key)?.trim().to_owned()).filter(|it| !it.is_empty());
        let directory = get("directory").filter(|url| is_https(url)).ok_or(format!(
            "No ACME directory is named. An administrator can: \
             kubectl -n {NAMESPACE} create configmap {CONFIG_MAP} --from-literal=directory=https://..."
        ))?;
        let number = |key: &str, default: usize| {
            get(key).map_or(Ok(default), |text| text.parse()).ok().filter(|number| *number > 0).ok_or(format!(
                "An administrator has to correct the ConfigMap {NAMESPACE}/{CONFIG_MAP}: {key} must be a number above 0"
            ))
        };
        Ok(Server {
            directory,
            email: get("email"),
            ca: get("ca.crt"),
            binding: binding.map(read_binding).transpose(),
            orders_per_namespace: number("orders-per-namespace", ORDERS)?,
            certificates_per_namespace: number("certificates-per-namespace", CERTIFICATES)?,
        })
    }

    /// Of the Secret with the account's key. It has no label, so nodes cannot read it.
    pub fn account_name(&self) -> String {
        let identity = format!("{} {}", self.directory, self.email.as_deref().unwrap_or_default());
        format!("keelson-acme-account-{:.16x}", Sha256::digest(identity))
    }
}

pub fn is_https(url: &str) -> bool {
    url.starts_with("https://") && url.parse::<http::Uri>().is_ok()
}

fn read_binding(secret: &Credentials) -> Result<(String, Vec<u8>), String> {
    let key = base64_of(secret.require("hmac-key")?).ok_or_else(|| secret.mistake("hmac-key must be base64"))?;
    Ok((secret.require("key-id")?.to_owned(), key))
}

/// Keys are handed out in both alphabets, with and without padding.
pub fn base64_of(text: &str) -> Option<Vec<u8>> {
    let plain: String = text.split_whitespace().collect();
    BASE64_URL_SAFE_NO_PAD.decode(plain.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}
