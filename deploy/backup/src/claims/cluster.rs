//! Reads the volumes' ledgers from the API server, and writes them back.

use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::annotate;
use keelson_client::{Client, ListOptions};
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Result, in_time};
use keelson_volumes::backups::Ledger;
use serde_json::json;

pub const API_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for commands that also work without a running cluster.
pub const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Agents and controllers write to the same volumes, so a write is tried so many times.
const MAX_ATTEMPTS: usize = 8;

pub struct Volumes {
    client: Client,
    pub all: Vec<PersistentVolume>,
}

pub fn ledger_of(volume: &PersistentVolume) -> Ledger {
    Ledger::of(&json!({ "metadata": volume.metadata }))
}

impl Volumes {
    pub async fn list(layout: &Layout, timeout: Duration) -> Result<Volumes> {
        let client = api::client(layout)?;
        let listed = in_time(
            "list the volumes",
            timeout,
            client.all().list(&ListOptions::default()),
        )
        .await?;
        Ok(Volumes {
            client,
            all: listed.items,
        })
    }

    /// Finds the present form of a volume that a backup has. A volume of the same name may be
    /// another one.
    pub fn find(&self, saved: &PersistentVolume) -> Option<&PersistentVolume> {
        self.all
            .iter()
            .find(|volume| volume.metadata.uid == saved.metadata.uid)
    }

    /// Applies a change to the volume's ledger, and again if the volume has changed meanwhile. It
    /// writes only a ledger that differs.
    pub async fn update(
        &self,
        volume: &PersistentVolume,
        change: impl Fn(&mut Ledger),
    ) -> Result<()> {
        let updated = async {
            let (mut present, mut attempts) = (volume.clone(), 1);
            loop {
                let before = ledger_of(&present);
                let mut ledger = before.clone();
                change(&mut ledger);
                if ledger == before {
                    return Ok(());
                }
                match annotate(&self.client, &present, ledger.annotations()).await {
                    Err(error) if error.is_conflict() && attempts < MAX_ATTEMPTS => attempts += 1,
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => return Ok(()),
                }
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                match self.client.all::<PersistentVolume>().find(name).await? {
                    Some(found) if found.metadata.uid == volume.metadata.uid => present = found,
                    _ => return Ok(()),
                }
            }
        };
        in_time("annotate a volume", API_TIMEOUT, updated).await
    }
}
