//! Tokens of the first form, which live in Secrets: they name neither an audience nor an end, and
//! hold while their Secret does.

use apiserver_registry::user::User;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_objects::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The `iss` claim of every legacy service account token.
pub(super) const ISSUER: &str = "kubernetes/serviceaccount";
/// The label that invalidates a token's Secret without deleting it.
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// The JWT claims of a legacy service account token, which is stored in a Secret and does not
/// expire.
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
    /// Builds the claims of a token for the ServiceAccount `account`, to be stored in the Secret
    /// named `secret`.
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

/// Returns true if the Secret holds exactly this token, and is neither being deleted nor labelled
/// as invalid.
pub(super) fn is_held(token: &str, secret: &Value) -> bool {
    let held = secret["data"]["token"].as_str().unwrap_or_default();
    meta::deletion_timestamp(secret).is_none()
        && secret["metadata"]["labels"][INVALID_SINCE]
            .as_str()
            .is_none_or(str::is_empty)
        && aws_lc_rs::constant_time::verify_slices_are_equal(
            held.as_bytes(),
            STANDARD.encode(token).as_bytes(),
        )
        .is_ok()
}
