//! The person who has asked for a ServiceAccount's token. Such a token ends when that person's
//! certificates are revoked.
//!
//! The token has the requester in a claim, and its user in two extras. A token that is requested
//! with such a token inherits the name.

use apiserver_registry::user::User;
use serde::{Deserialize, Serialize};

/// The token's claim, beside upstream's `kubernetes.io`.
pub const CLAIM: &str = "keelson.dev";
const REQUESTED_BY: &str = "keelson.dev/requested-by";
const REQUESTED_AT: &str = "keelson.dev/requested-at";

#[derive(Debug, Serialize, Deserialize)]
pub struct Requester {
    #[serde(rename = "requestedBy")]
    pub(super) name: String,
    /// The time of the request, in milliseconds since the epoch.
    #[serde(rename = "requestedAt")]
    pub(super) at: i64,
}

impl Requester {
    /// Returns the requester of a token for which this user asks now. Nodes and components are
    /// none: their tokens are bound to pods.
    pub fn of_request(user: &User) -> Option<Requester> {
        let inherited = Requester::of_token(user).map(|requester| requester.name);
        let name =
            inherited.or_else(|| (!user.name.starts_with("system:")).then(|| user.name.clone()))?;
        Some(Requester {
            name,
            at: jiff::Timestamp::now().as_millisecond(),
        })
    }

    /// Returns the requester of the token by which the user has authenticated.
    pub(super) fn of_token(user: &User) -> Option<Requester> {
        let extra = |key| user.extra.get(key)?.first();
        Some(Requester {
            name: extra(REQUESTED_BY)?.clone(),
            at: extra(REQUESTED_AT)?.parse().ok()?,
        })
    }

    pub(super) fn extras(&self) -> [(String, Vec<String>); 2] {
        [
            (REQUESTED_BY, self.name.clone()),
            (REQUESTED_AT, self.at.to_string()),
        ]
        .map(|(key, value)| (key.to_owned(), vec![value]))
    }
}
