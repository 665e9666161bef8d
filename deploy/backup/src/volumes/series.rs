//! The names and the keys of repositories.
//!
//! Backups that share repositories form a series: those of one schedule, or those that one server
//! takes by hand, with one passphrase. So a schedule deletes nothing that a backup by hand needs.
//! Keys are derived from a secret of the server on which the series began, and tell a node nothing
//! about the passphrase.

use std::path::PathBuf;

use aws_lc_rs::hmac;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::Key;

use crate::workspace;

/// Returns the file with the server's secret. It is in the configuration directory, and so in each
/// backup: a restored server goes on with the same repositories.
pub fn secret_file(layout: &Layout) -> PathBuf {
    layout.configuration().join("volume-backups.secret")
}

/// Returns this server's secret, and creates it if there is none.
pub fn server_secret(layout: &Layout) -> Result<String> {
    let (file, _alone) = (
        secret_file(layout),
        files::lock(&workspace::state(layout).join("secret"))?,
    );
    if !files::exists(&file)? {
        files::write(
            &file,
            hex::encode(rand::random::<[u8; 32]>()).as_bytes(),
            0o600,
        )?;
    }
    let secret = files::text(&file)?;
    if hex::decode_to_slice(&secret, &mut [0; 32]).is_err() {
        return Err(Error::new(format!("{} is damaged", file.display()))
            .hint("delete it; earlier backups stay good, and the next one copies all data anew"));
    }
    Ok(secret)
}

pub struct Series {
    key: hmac::Key,
    /// The directory of the series' repositories, relative to the directory that has the backups'
    /// files.
    pub path: String,
    /// The password with which restic opens the repositories.
    pub password: String,
}

impl Series {
    /// Derives a series of this server.
    pub fn open(layout: &Layout, kind: &str, passphrase: Option<&str>) -> Result<Series> {
        Ok(Series::derive(
            &server_secret(layout)?,
            &Cluster::demand(layout)?.node_names()[0],
            kind,
            passphrase,
        ))
    }

    pub fn derive(secret: &str, server: &str, kind: &str, passphrase: Option<&str>) -> Series {
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA512, bytes);
        // Restic trims what it reads from a password file.
        let password = passphrase
            .map(str::trim)
            .filter(|trimmed| !trimmed.is_empty())
            .unwrap_or(secret)
            .to_owned();
        let key = key(hmac::sign(
            &key(secret.as_bytes()),
            format!("{server}\n{kind}\n{password}").as_bytes(),
        )
        .as_ref());
        let path = format!(
            "keelson-volumes/{kind}-{}",
            hex::encode(&hmac::sign(&key, b"name").as_ref()[..6])
        );
        Series {
            key,
            path,
            password,
        }
    }

    /// Returns the path of a volume's repository. The volume's name in it keeps out a later claim
    /// of the same name, which may be another team's.
    pub fn repository(&self, namespace: &str, claim: &str, volume: &str) -> String {
        format!("{}/{namespace}_{claim:.100}_{volume}", self.path)
    }

    /// Returns the directory of the series' pushed images. It is not among the repositories, where
    /// an earlier release would prune it.
    pub fn images(&self) -> String {
        self.path.replacen('/', "/images-", 1)
    }

    pub fn key(&self, repository: &str) -> Key {
        Key(hex::encode(hmac::sign(&self.key, repository.as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn no_two_series_or_repositories_share_a_name_or_a_key() {
        let all = [
            Series::derive("1", "a", "manual", Some("p")),
            Series::derive("2", "a", "manual", Some("p")),
            Series::derive("1", "b", "manual", Some("p")),
            Series::derive("1", "a", "scheduled", Some("p")),
            Series::derive("1", "a", "manual", None),
        ];
        let texts = all
            .iter()
            .flat_map(|series| [series.path.clone(), series.key("x").0, series.key("y").0]);
        assert_eq!(texts.collect::<HashSet<_>>().len(), 15);
    }
}
