//! Tokens: made by an administrator, kept as a hash, good for a while.

use std::fmt;
use std::path::PathBuf;

use clap::ValueEnum;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cluster::Layout;
use crate::files;

/// What a machine may join as.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    #[default]
    Worker,
    /// It gets the cluster's own keys.
    Server,
    /// It votes in the store and holds its data, and runs nothing else.
    Witness,
}

impl Role {
    /// What is kept of a token's secret. A witness's matches no secret in a release that would give it another role.
    pub fn hash(self, secret: &str) -> String {
        if self == Role::Witness { format!("witness:{}", hash(secret)) } else { hash(secret) }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Role::Worker => "worker",
            Role::Server => "server",
            Role::Witness => "witness",
        })
    }
}

/// What is kept of it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Kept {
    pub secret_hash: String,
    /// Unix seconds.
    pub expires: i64,
    #[serde(default)]
    pub role: Role,
}

pub fn hash(secret: &str) -> String {
    hex::encode(Sha256::digest(secret))
}

pub fn directory(layout: &Layout) -> PathBuf {
    layout.configuration().join("tokens")
}

/// The tokens that are valid now, each with its end. Those that are not any more are removed.
pub fn kept(layout: &Layout) -> Vec<(String, Kept)> {
    let mut found = Vec::new();
    for id in files::names(&directory(layout)) {
        let path = directory(layout).join(&id);
        let Some(kept) = files::json::<Kept>(&path) else {
            continue;
        };
        if kept.expires > Timestamp::now().as_second() {
            found.push((id, kept));
        } else if let Err(error) = files::remove(&path) {
            tracing::warn!(%error, "an old token stays");
        }
    }
    found.sort_by_key(|(_, kept)| kept.expires);
    found
}

/// Until when there is a token that is valid. None: there is none.
pub fn last_end(layout: &Layout) -> Option<Timestamp> {
    kept(layout).last().and_then(|(_, kept)| Timestamp::from_second(kept.expires).ok())
}

/// What a machine with this token may become, if the token is valid.
pub fn role(layout: &Layout, id: &str, secret: &str) -> Option<Role> {
    let found =
        kept(layout).into_iter().find(|(known, kept)| known == id && kept.secret_hash == kept.role.hash(secret));
    found.map(|(_, kept)| kept.role)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::line::{AUTHORITY, ID, SECRET, Token};

    #[test]
    fn a_token_is_whole_or_refused() {
        let text = format!("{}.{}.{}", "0a".repeat(ID), "1b".repeat(SECRET), "2c".repeat(AUTHORITY));
        assert_eq!(text.parse::<Token>().expect("whole").to_string(), text);
        for wrong in ["", "a.b.c", &text[..text.len() - 1], &format!("{text}.x")] {
            assert!(wrong.parse::<Token>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_token_from_before_there_were_roles_is_a_workers() {
        let kept: Kept = serde_json::from_str(r#"{"secret_hash":"","expires":1}"#).expect("readable");
        assert_eq!(kept.role, Role::Worker);
    }

    #[test]
    fn only_a_witnesss_secret_is_kept_in_a_form_that_earlier_releases_cannot_match() {
        assert_eq!([Role::Worker, Role::Server].map(|role| role.hash("secret")), [hash("secret"), hash("secret")]);
        assert!(hex::decode(Role::Witness.hash("secret")).is_err());
    }
}
