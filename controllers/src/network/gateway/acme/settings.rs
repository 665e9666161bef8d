//! What the administrator has set in `kube-system`: the directory in a ConfigMap, and credentials
//! in Secrets. Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_routing::published::NAMESPACE;
use sha2::{Digest, Sha256};

use super::credentials::{BINDING_SECRET, Credentials, DNS_SECRET, base64_of, is_https};
use super::dns::Provider;

pub const CONFIG_MAP: &str = "keelson-acme";
/// A third of the 300 that Let's Encrypt allows an account in three hours.
const ORDERS: usize = 100;
/// Half of the 50 that it allows a domain in a week.
const CERTIFICATES: usize = 25;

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
    /// For external account binding (RFC 8555, 7.3.4): the key's ID, and the key. Only a new
    /// account needs it.
    pub binding: Result<Option<(String, Vec<u8>)>, String>,
    pub orders_per_namespace: usize,
    pub certificates_per_namespace: usize,
}

impl Settings {
    pub fn version(config: Option<&ConfigMap>, secrets: &[&Credentials]) -> String {
        let of_config = config
            .and_then(|config| config.metadata.resource_version.as_deref())
            .unwrap_or_default();
        secrets.iter().fold(of_config.to_owned(), |text, secret| {
            text + " " + &secret.meta.version
        })
    }

    pub fn read(config: Option<&ConfigMap>, secrets: &[&Credentials]) -> Settings {
        let binding = secrets
            .iter()
            .copied()
            .find(|secret| *secret.meta.key.name == *BINDING_SECRET);
        let of_dns = secrets
            .iter()
            .filter(|secret| secret.meta.key.name.starts_with(DNS_SECRET));
        let keys = secrets
            .iter()
            .flat_map(|it| ["hmac-key", "tsig-secret", "cloudflare-token"].map(|key| it.get(key)));
        Settings {
            version: Settings::version(config, secrets),
            server: Server::read(config, binding).map(Arc::new),
            providers: of_dns
                .map(|secret| Arc::new(Provider::read(secret)))
                .collect(),
            confidential: keys.flatten().map(str::to_owned).collect(),
        }
    }
}

impl Server {
    fn read(config: Option<&ConfigMap>, binding: Option<&Credentials>) -> Result<Server, String> {
        let get = |key: &str| {
            Some(config?.data.as_ref()?.get(key)?.trim().to_owned()).filter(|it| !it.is_empty())
        };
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

    /// Returns the name of the Secret with the account's key. That Secret has no label, so nodes
    /// cannot read it.
    pub fn account_name(&self) -> String {
        let identity = format!(
            "{} {}",
            self.directory,
            self.email.as_deref().unwrap_or_default()
        );
        format!(
            "keelson-acme-account-{}",
            hex::encode(&Sha256::digest(identity)[..8])
        )
    }
}

fn read_binding(secret: &Credentials) -> Result<(String, Vec<u8>), String> {
    let key = base64_of(secret.require("hmac-key")?)
        .ok_or_else(|| secret.mistake("hmac-key must be base64"))?;
    Ok((secret.require("key-id")?.to_owned(), key))
}
