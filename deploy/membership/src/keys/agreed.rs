//! The keyring on which the servers agree. A command writes each step into the store, and every
//! supervisor follows it.
//!
//! A server that is alone needs no agreement, so its keys never enter the store.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::store::SealedKey;
use keelson_terminal::{Error, Result};

use super::keyring::Keyring;
use super::local;

const RECORD: SealedKey = SealedKey {
    key: "/keelson/keyring",
    what: "the cluster's keys",
};

pub struct Agreed<'a> {
    pub layout: &'a Layout,
    pub keyring: Keyring,
    /// The revision of the record in the store, or `None` if the server is alone.
    revision: Option<i64>,
}

impl<'a> Agreed<'a> {
    /// Also brings this server's files up to date.
    pub async fn read(layout: &'a Layout, cluster: &Cluster) -> Result<Agreed<'a>> {
        let (stored, revision) = match cluster.is_alone() {
            true => (None, None),
            false => RECORD
                .read(layout, &local::sealing_secret(layout)?)
                .await
                .map(|(it, at)| (it, Some(at)))?,
        };
        // A store that went back to an old snapshot has an earlier keyring, which is ignored.
        local::install(layout, &stored.unwrap_or_default())?;
        Ok(Agreed {
            layout,
            keyring: local::load(layout)?,
            revision,
        })
    }

    /// Takes a step, unless another command has taken one since the keyring was read.
    pub async fn change(&mut self, step: impl FnOnce(&mut Keyring)) -> Result<()> {
        step(&mut self.keyring);
        self.keyring.generation += 1;
        if let Some(revision) = self.revision {
            let written = RECORD
                .write(
                    self.layout,
                    &local::sealing_secret(self.layout)?,
                    &self.keyring,
                    revision,
                )
                .await?;
            let conflict = || {
                Error::new("the keys are being changed on another server")
                    .hint("see `keelson keys`")
            };
            self.revision = Some(written.ok_or_else(conflict)?);
        }
        local::install(self.layout, &self.keyring)
    }
}

/// The supervisor's part.
pub async fn follow(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if cluster.is_server() && !cluster.is_alone() {
        Agreed::read(layout, cluster).await?;
    }
    Ok(())
}
