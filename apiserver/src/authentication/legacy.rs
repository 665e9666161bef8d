//! Tokens of the first form, which live in Secrets: they name neither an audience nor an end, and hold while their Secret does.

use base64::{Engine, engine::general_purpose::STANDARD};
use keelson_objects::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{cache::Cache, registry::Registry, user::User};

pub(super) const ISSUER: &str = "kubernetes/serviceaccount";

#[derive(Debug, Serialize, Deserialize)]
pub struct LegacyClaims {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    pub(super) namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    pub(super) secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    pub(super) account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    pub(super) account_uid: String,
    pub(super) sub: String,
}

impl LegacyClaims {
    pub fn new(account: &Value, secret: &str) -> LegacyClaims {
        let (namespace, name) = (meta::namespace(account), meta::name(account));
        LegacyClaims {
            iss: ISSUER.to_owned(),
            namespace: namespace.to_owned(),
            secret: secret.to_owned(),
            account: name.to_owned(),
            account_uid: meta::uid(account).to_owned(),
            sub: format!("{}{namespace}:{name}", User::SERVICE_ACCOUNT),
        }
    }
}

/// Whether the Secret is there, is not about to go, and holds this very token.
pub(super) fn is_held(token: &str, namespace: &str, secret: &str, registry: &Registry, cache: &Cache) -> bool {
    let secret =
        registry.served_resource("", "secrets").and_then(|kind| cache.get(&kind, namespace, secret)?.value().ok());
    secret.is_some_and(|secret| {
        meta::deletion_timestamp(&secret).is_none() && secret["data"]["token"] == STANDARD.encode(token)
    })
}
