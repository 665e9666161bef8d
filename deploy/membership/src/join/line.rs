//! What is read from a machine that has no identity yet: its token, and the one line of JSON with
//! which it asks to join.
//!
//! This file depends on no other of the crate, because the fuzz targets include it.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The bytes of a token's three parts.
pub const ID: usize = 4;
pub const SECRET: usize = 16;
/// Bytes of the CA's hash in a token: so many that nobody can make another CA with the same.
pub const AUTHORITY: usize = 16;

/// What a machine is given. Written as `id.secret.authority`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub id: String,
    pub secret: String,
    /// The beginning of the hash of the CA's certificate.
    pub authority: String,
}

impl fmt::Display for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.id, self.secret, self.authority)
    }
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Token, String> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let is_hex =
            |part: &str, bytes: usize| part.len() == 2 * bytes && hex::decode(part).is_ok();
        match parts[..] {
            [id, secret, authority]
                if is_hex(id, ID) && is_hex(secret, SECRET) && is_hex(authority, AUTHORITY) =>
            {
                Ok(Token {
                    id: id.to_owned(),
                    secret: secret.to_owned(),
                    authority: authority.to_owned(),
                })
            }
            _ => Err(
                "this is no whole token: copy all that `keelson token create` printed".to_owned(),
            ),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub protocol: u32,
    /// The machine's version. A server admits only the releases next to its own. 0.7.0 sends none.
    pub release: Option<String>,
    #[serde(flatten)]
    pub claims: Claims,
    pub id: String,
    pub secret: String,
    pub node: String,
    pub address: IpAddr,
    /// Unix seconds: certificates are worth nothing on a machine whose clock is elsewhere.
    pub now: i64,
    /// The certificate signing request, in PEM.
    pub signing_request: String,
    /// The machine listens at the ports of this slot while it asks, so that the cluster can try
    /// them.
    #[serde(default)]
    pub slot: Option<u8>,
    #[serde(default)]
    pub returning: Option<Returning>,
    /// Whether it wants to be a witness. The token must say the same.
    #[serde(default)]
    pub is_witness: bool,
    /// Whether it wants an overlay address even if the cluster sees its own.
    #[serde(default)]
    pub is_behind_nat: bool,
}

/// What a server of 0.7.0 requires instead of [`Request::release`]. Releases before 0.6.0 send only
/// a part of it.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claims {
    version: String,
    knows_ranges: bool,
    knows_ipv6: bool,
    knows_incarnations: bool,
    knows_wireguard: bool,
}

impl Claims {
    pub fn all() -> Claims {
        let version = "0.1.0+keyring".to_owned();
        Claims {
            version,
            knows_ranges: true,
            knows_ipv6: true,
            knows_incarnations: true,
            knows_wireguard: true,
        }
    }
}

/// What a machine says of itself that has been in a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Returning {
    /// It joins no other cluster than this one.
    pub cluster_id: Option<String>,
    /// A server's, and the IDs of its members of the store.
    pub incarnation: u64,
    pub members: Vec<u64>,
}
