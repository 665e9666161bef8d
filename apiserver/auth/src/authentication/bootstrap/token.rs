//! What the Secret of a bootstrap token says (upstream's k8s.io/cluster-bootstrap).

use std::collections::BTreeSet;
use std::sync::Arc;

use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use aws_lc_rs::{constant_time, hmac};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use jiff::Timestamp;
use keelson_objects::meta;
use serde_json::Value;

use crate::authentication::authenticated;

/// The namespace of the bootstrap tokens' Secrets.
pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// The prefix of the name of a token's Secret. The token's ID follows it.
pub const SECRET_PREFIX: &str = "bootstrap-token-";
/// The group of every bootstrap token's user.
const GROUP: &str = "system:bootstrappers";

/// A bootstrap token whose Secret is well-formed and has not expired.
pub struct Token<'a> {
    pub id: &'a str,
    stored: &'a Value,
}

/// Splits a bearer token into its ID and secret. Returns `None` if it does not have the form of a
/// bootstrap token.
pub fn split(bearer: &str) -> Option<(&str, &str)> {
    bearer
        .split_once('.')
        .filter(|(id, secret)| is_token_part(id, 6) && is_token_part(secret, 16))
}

/// Returns true if `text` is exactly `length` lowercase letters and digits.
fn is_token_part(text: &str, length: usize) -> bool {
    text.len() == length
        && text
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Returns the decoded value of a key in a Secret's `data`, or an empty string if it is missing.
fn data(stored: &Value, key: &str) -> String {
    String::from_utf8_lossy(
        &BASE64_STANDARD
            .decode(stored.sub("data").text(key))
            .unwrap_or_default(),
    )
    .into_owned()
}

/// Returns when the token in a Secret expires, or `None` if it never does. A malformed time counts
/// as expired.
pub fn expiration(stored: &Value) -> Option<Timestamp> {
    let text = Some(data(stored, "expiration")).filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or(Timestamp::UNIX_EPOCH))
}

impl<'a> Token<'a> {
    /// Reads a token from its Secret. Returns `None` if the Secret is malformed, expired or being
    /// deleted.
    pub fn valid(stored: &'a Value, now: Timestamp) -> Option<Token<'a>> {
        let id = meta::name(stored)
            .strip_prefix(SECRET_PREFIX)
            .filter(|id| is_token_part(id, 6))?;
        let is_valid = stored.text("type") == SECRET_TYPE
            && meta::deletion_timestamp(stored).is_none()
            && data(stored, "token-id") == id
            && !data(stored, "token-secret").is_empty()
            && expiration(stored).is_none_or(|end| now < end);
        is_valid.then_some(Token { id, stored })
    }

    /// Returns the user `system:bootstrap:ID` if `secret` is right and the token may be used for
    /// authentication.
    pub fn user(&self, secret: &str) -> Option<Arc<User>> {
        constant_time::verify_slices_are_equal(
            data(self.stored, "token-secret").as_bytes(),
            secret.as_bytes(),
        )
        .ok()?;
        let listed = data(self.stored, "auth-extra-groups");
        let mut groups: BTreeSet<&str> = listed.split(',').filter(|_| !listed.is_empty()).collect();
        if data(self.stored, "usage-bootstrap-authentication") != "true"
            || !groups.iter().copied().all(is_extra_group)
        {
            return None;
        }
        groups.insert(GROUP);
        Some(authenticated(User::new(
            format!("system:bootstrap:{}", self.id),
            &Vec::from_iter(groups),
        )))
    }

    /// Signs `content` as a JWS without its payload (RFC 7515, appendix F), or returns `None` if
    /// the token may not be used for signing. Clients compare the signature as text.
    pub fn signature(&self, content: &str) -> Option<String> {
        if data(self.stored, "usage-bootstrap-signing") != "true" {
            return None;
        }
        let header =
            BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"HS256","kid":"{}"}}"#, self.id));
        let key = hmac::Key::new(
            hmac::HMAC_SHA256,
            data(self.stored, "token-secret").as_bytes(),
        );
        let tag = hmac::sign(
            &key,
            format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(content)).as_bytes(),
        );
        Some(format!("{header}..{}", BASE64_URL_SAFE_NO_PAD.encode(tag)))
    }
}

/// Returns true if a token may add this group: it must match
/// `system:bootstrappers:[a-z0-9:-]{0,255}[a-z0-9]`.
fn is_extra_group(group: &str) -> bool {
    let own = group
        .strip_prefix(GROUP)
        .and_then(|rest| rest.strip_prefix(':'))
        .unwrap_or_default();
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b':' | b'-');
    (1..=256).contains(&own.len()) && own.bytes().all(is_allowed) && !own.ends_with([':', '-'])
}
