//! What a node publishes in its [annotation](crate::ANNOTATION). The API server checks it with the
//! parser that the tunnels use.

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub key: PublicKey,
    /// Further addresses of the node, which peers try before the addresses in its Node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<IpAddr>,
}

impl Announcement {
    pub fn parse(annotation: &str) -> Option<Announcement> {
        serde_json::from_str(annotation).ok()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(pub [u8; 32]);

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    /// Parses a key in base64, and rejects one with the highest bit set. X25519 ignores that bit
    /// (RFC 7748, section 5), so such a key would be a second spelling of another node's key.
    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = BASE64_STANDARD
            .decode(text)
            .ok()
            .and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
        bytes
            .filter(|bytes| bytes[31] < 0x80)
            .map(PublicKey)
            .ok_or("expected a Curve25519 key in base64")
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> String {
        BASE64_STANDARD.encode(key.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_spelling() {
        let read = |key: PublicKey| PublicKey::try_from(String::from(key)).ok();
        let (key, mut alias) = (PublicKey([7; 32]), PublicKey([7; 32]));
        alias.0[31] |= 0x80;
        assert_eq!([read(key), read(alias)], [Some(key), None]);
    }
}
