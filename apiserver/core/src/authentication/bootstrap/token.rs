//! What the Secret of a bootstrap token says (upstream's k8s.io/cluster-bootstrap).

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::{constant_time, hmac};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use jiff::Timestamp;
use keelson_objects::meta;
use serde_json::Value;

use crate::authentication::{User, authenticated};
use crate::fields::Fields;

pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
pub const SECRET_PREFIX: &str = "bootstrap-token-";
const GROUP: &str = "system:bootstrappers";

pub struct Token<'a> {
    pub id: &'a str,
    stored: &'a Value,
}

/// The id and the secret of what has the form of a bootstrap token.
pub fn split(bearer: &str) -> Option<(&str, &str)> {
    bearer.split_once('.').filter(|(id, secret)| is_word(id, 6) && is_word(secret, 16))
}

fn is_word(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

fn data(stored: &Value, key: &str) -> String {
    String::from_utf8_lossy(&BASE64_STANDARD.decode(stored.sub("data").text(key)).unwrap_or_default()).into_owned()
}

/// None: never. A time that cannot be read has passed.
pub fn expiration(stored: &Value) -> Option<Timestamp> {
    let text = Some(data(stored, "expiration")).filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or(Timestamp::UNIX_EPOCH))
}

impl<'a> Token<'a> {
    pub fn valid(stored: &'a Value, now: Timestamp) -> Option<Token<'a>> {
        let id = meta::name(stored).strip_prefix(SECRET_PREFIX).filter(|id| is_word(id, 6))?;
        let is_valid = stored.text("type") == SECRET_TYPE
            && meta::deletion_timestamp(stored).is_none()
            && data(stored, "token-id") == id
            && !data(stored, "token-secret").is_empty()
            && expiration(stored).is_none_or(|end| now < end);
        is_valid.then_some(Token { id, stored })
    }

    /// If the token may be used for authentication, and this is its secret.
    pub fn user(&self, secret: &str) -> Option<Arc<User>> {
        constant_time::verify_slices_are_equal(data(self.stored, "token-secret").as_bytes(), secret.as_bytes()).ok()?;
        let listed = data(self.stored, "auth-extra-groups");
        let mut groups: BTreeSet<&str> = listed.split(',').filter(|_| !listed.is_empty()).collect();
        if data(self.stored, "usage-bootstrap-authentication") != "true" || !groups.iter().copied().all(is_extra_group)
        {
            return None;
        }
        groups.insert(GROUP);
        Some(authenticated(User::new(format!("system:bootstrap:{}", self.id), &Vec::from_iter(groups))))
    }

    /// A JWS without its payload (RFC 7515, appendix F), if the token may be used for signing. Clients compare it as text.
    pub fn signature(&self, content: &str) -> Option<String> {
        if data(self.stored, "usage-bootstrap-signing") != "true" {
            return None;
        }
        let header = BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"HS256","kid":"{}"}}"#, self.id));
        let key = hmac::Key::new(hmac::HMAC_SHA256, data(self.stored, "token-secret").as_bytes());
        let tag = hmac::sign(&key, format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(content)).as_bytes());
        Some(format!("{header}..{}", BASE64_URL_SAFE_NO_PAD.encode(tag)))
    }
}

/// `system:bootstrappers:[a-z0-9:-]{0,255}[a-z0-9]`
fn is_extra_group(group: &str) -> bool {
    let own = group.strip_prefix(GROUP).and_then(|rest| rest.strip_prefix(':')).unwrap_or_default();
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b':' | b'-');
    (1..=256).contains(&own.len()) && own.bytes().all(is_allowed) && !own.ends_with([':', '-'])
}
