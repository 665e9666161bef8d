//! Tokens: made by an administrator, kept as a hash, good for a while.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::ValueEnum;
use jiff::Timestamp;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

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
    /// What is kept of a token's secret. A witness's matches no secret in a release that would give
    /// it another role.
    pub fn hash(self, secret: &str) -> String {
        if self == Role::Witness {
            format!("witness:{}", hash(secret))
        } else {
            hash(secret)
        }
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
    /// How many machines may join with it. `None` stands for any number.
    pub max_machines: Option<u32>,
    /// The addresses of the machines that have used it, if their number is limited. Each may repeat
    /// a join that was cut short.
    #[serde(default)]
    pub machines: Vec<IpAddr>,
}

impl Kept {
    pub fn save(&self, layout: &Layout, id: &str) -> Result<()> {
        files::directory(&directory(layout), 0o700)?;
        files::write(
            &directory(layout).join(id),
            &serde_json::to_vec(self).expect("a token is always JSON"),
            0o600,
        )
    }

    fn admits(&self, machine: IpAddr) -> bool {
        self.machines.contains(&machine)
            || self
                .max_machines
                .is_none_or(|most| self.machines.len() < most as usize)
    }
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
    kept(layout)
        .last()
        .and_then(|(_, kept)| Timestamp::from_second(kept.expires).ok())
}

/// Returns the token if it is valid, and other machines have not used it up.
pub fn find(layout: &Layout, id: &str, secret: &str, machine: IpAddr) -> Option<Kept> {
    let (_, token) = kept(layout).into_iter().find(|(known, _)| known == id)?;
    (token.secret_hash == token.role.hash(secret) && token.admits(machine)).then_some(token)
}

/// Counts a machine against the token's limit, before it gets any key. Returns false if the token
/// does not admit it.
pub fn spend(layout: &Layout, id: &str, secret: &str, machine: IpAddr) -> Result<bool> {
    let Some(mut token) = find(layout, id, secret, machine) else {
        return Ok(false);
    };
    if token.max_machines.is_some() && !token.machines.contains(&machine) {
        token.machines.push(machine);
        token.save(layout, id)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::line::{AUTHORITY, ID, SECRET, Token};

    #[test]
    fn a_token_is_whole_or_refused() {
        let text = format!(
            "{}.{}.{}",
            "0a".repeat(ID),
            "1b".repeat(SECRET),
            "2c".repeat(AUTHORITY)
        );
        assert_eq!(text.parse::<Token>().expect("whole").to_string(), text);
        for wrong in ["", "a.b.c", &text[..text.len() - 1], &format!("{text}.x")] {
            assert!(wrong.parse::<Token>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_token_admits_only_its_number_of_machines_and_those_again() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        for (max_machines, expected) in [
            (Some(1), [true, false, true]),
            (Some(2), [true; 3]),
            (None, [true; 3]),
        ] {
            let (expires, role) = (Timestamp::now().as_second() + 3600, Role::Server);
            Kept {
                secret_hash: hash("s"),
                expires,
                role,
                max_machines,
                machines: Vec::new(),
            }
            .save(&layout, "a")?;
            assert!(!spend(&layout, "a", "wrong", [192, 0, 2, 9].into())?);
            for (last, is_admitted) in [1, 2, 1].into_iter().zip(expected) {
                assert_eq!(
                    spend(&layout, "a", "s", [192, 0, 2, last].into())?,
                    is_admitted,
                    "{max_machines:?}"
                );
            }
        }
        Ok(())
    }

    #[test]
    fn a_token_from_before_there_were_roles_is_a_workers() {
        let kept: Kept =
            serde_json::from_str(r#"{"secret_hash":"","expires":1}"#).expect("readable");
        assert_eq!(kept.role, Role::Worker);
    }

    #[test]
    fn only_a_witnesss_secret_is_kept_in_a_form_that_earlier_releases_cannot_match() {
        assert_eq!(
            [Role::Worker, Role::Server].map(|role| role.hash("secret")),
            [hash("secret"), hash("secret")]
        );
        assert!(hex::decode(Role::Witness.hash("secret")).is_err());
    }
}
