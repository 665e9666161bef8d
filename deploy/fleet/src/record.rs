//! The rollouts and the shared settings in the store. Both are sealed, and outside of what the API
//! serves, so no setting of the API server stands between an administrator and them.

use std::io::{Read, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_config::shared::{self, Bundle, OptOut, Settings};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::store::{SealedKey, key};
use keelson_membership::keys::sealing_secret;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::machines::{Machine, Role};
use crate::plan::Rollout;

const ROLLOUTS: SealedKey = SealedKey {
    key: "/keelson/rollouts",
    what: "the rollouts",
};
/// The maximum size of the compressed settings. In base64, this still fits into one request to the
/// store.
const MAX_COMPRESSED_BYTES: usize = 1 << 20;

/// The last rollout of each kind. Only one of them has a turn at a time.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    incarnation: u64,
    pub upgrade: Option<Rollout>,
    pub settings: Option<Rollout>,
    #[serde(skip)]
    pub revision: i64,
}

/// Names one of the rollouts of a record that may have work.
#[derive(Clone, Copy)]
pub enum Slot {
    Upgrade,
    /// The upgrade before one that has gone back.
    EarlierUpgrade,
    Settings,
}

/// The order in which rollouts take their steps. The upgrades come first, because settings may need
/// the new version.
const SLOTS: [Slot; 3] = [Slot::Upgrade, Slot::EarlierUpgrade, Slot::Settings];

impl Record {
    pub async fn read(layout: &Layout, cluster: &Cluster) -> Result<Record> {
        let (stored, revision) = ROLLOUTS.read(layout, &sealing_secret(layout)?).await?;
        let mut record = Record {
            revision,
            ..stored.unwrap_or_default()
        };
        if record.incarnation != cluster.incarnation {
            // The store was restored. Each upgrade takes a backup, and an administrator who
            // restores that backup does not want the upgrade to go on.
            (record.incarnation, record.upgrade) = (cluster.incarnation, None);
            record
                .settings
                .iter_mut()
                .for_each(Rollout::forget_progress);
        }
        Ok(record)
    }

    /// Writes the record by compare-and-swap. Returns false if somebody else has written it since
    /// it was read.
    pub async fn write(&self, layout: &Layout) -> Result<bool> {
        Ok(ROLLOUTS
            .write(layout, &sealing_secret(layout)?, self, self.revision)
            .await?
            .is_some())
    }

    pub fn rollouts(&self) -> impl Iterator<Item = &Rollout> {
        SLOTS.into_iter().filter_map(|slot| self.rollout(slot))
    }

    fn rollout(&self, slot: Slot) -> Option<&Rollout> {
        match slot {
            Slot::Upgrade => self.upgrade.as_ref(),
            Slot::EarlierUpgrade => self.upgrade.as_ref()?.reinstated(),
            Slot::Settings => self.settings.as_ref(),
        }
    }

    pub fn rollout_mut(&mut self, slot: Slot) -> Option<&mut Rollout> {
        match slot {
            Slot::Upgrade => self.upgrade.as_mut(),
            Slot::EarlierUpgrade => self.upgrade.as_mut()?.earlier.as_deref_mut(),
            Slot::Settings => self.settings.as_mut(),
        }
    }

    /// Returns the rollouts that have work, in the order in which they may take a step.
    pub fn order_of_work(&self) -> Vec<Slot> {
        let mut all = Vec::from_iter(
            SLOTS
                .into_iter()
                .filter_map(|slot| Some((slot, self.rollout(slot)?))),
        );
        all.retain(|(_, rollout)| rollout.has_work());
        // Settings that are being undone go before an upgrade that waits, since they may be why it
        // waits.
        let is_undo =
            |slot: Slot, rollout: &Rollout| matches!(slot, Slot::Settings) && rollout.is_active();
        all.sort_by_key(|(slot, rollout)| (!rollout.has_turn(), !is_undo(*slot, rollout)));
        all.into_iter().map(|(slot, _)| slot).collect()
    }

    pub fn update_machines(&mut self, machines: &[Machine]) {
        self.upgrade
            .iter_mut()
            .chain(&mut self.settings)
            .for_each(|rollout| rollout.update_machines(machines));
    }

    pub fn settings_revision(&self) -> Option<&String> {
        self.settings.as_ref()?.settings()
    }
}

fn key_of(revision: &str) -> String {
    format!("/keelson/settings/{revision}")
}

fn sealed(key: &str) -> SealedKey<'_> {
    SealedKey {
        key,
        what: "the shared settings",
    }
}

pub async fn write_settings(layout: &Layout, revision: &str, settings: &Settings) -> Result<()> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    let json = serde_json::to_vec(settings).expect("texts are always JSON");
    let compressed = encoder
        .write_all(&json)
        .and_then(|()| encoder.finish())
        .expect("a vector takes all bytes");
    if compressed.len() > MAX_COMPRESSED_BYTES {
        return Err(Error::new(format!(
            "compressed, the settings have more than {} MiB",
            MAX_COMPRESSED_BYTES >> 20
        ))
        .hint("apply the large manifests with kubectl"));
    }
    sealed(&key_of(revision))
        .write(
            layout,
            &sealing_secret(layout)?,
            &STANDARD.encode(compressed),
            0,
        )
        .await
        .map(drop)
}

/// Reads a revision of the shared settings. Without a revision, the settings are empty.
pub async fn read_settings(layout: &Layout, revision: Option<&String>) -> Result<Settings> {
    let Some(revision) = revision else {
        return Ok(Settings::default());
    };
    let (stored, _) = sealed(&key_of(revision))
        .read::<String>(layout, &sealing_secret(layout)?)
        .await?;
    let decode = |text: String| {
        let mut json = Vec::new();
        flate2::read::GzDecoder::new(&STANDARD.decode(text).ok()?[..])
            .read_to_end(&mut json)
            .ok()?;
        serde_json::from_slice(&json).ok()
    };
    stored
        .and_then(decode)
        .ok_or_else(|| Error::new(format!("the store has no shared settings {revision}")))
}

pub async fn delete_settings(layout: &Layout, revision: &str) -> Result<()> {
    key::delete(layout, &key_of(revision), "delete earlier shared settings").await
}

/// Returns the part of the settings that a machine of this role may have.
pub async fn bundle(
    layout: &Layout,
    revision: Option<&String>,
    role: Role,
) -> Result<Option<Bundle>> {
    let settings = read_settings(layout, revision).await?;
    let files = match role {
        Role::Server => settings.servers,
        Role::Witness => settings.witnesses,
        Role::Worker => settings.workers,
    };
    Ok(revision.cloned().map(|revision| Bundle { revision, files }))
}

/// Gives a server that joins the shared settings, so that it never serves without the others'
/// authorization or audit policy.
pub async fn fetch_settings(layout: &Layout, cluster: &mut Cluster) -> Result<()> {
    if shared::opt_outs(layout, cluster)?.contains(&OptOut::Settings) {
        return Ok(());
    }
    let record = Record::read(layout, cluster).await?;
    if record.settings_revision() == shared::revision(layout).as_ref() {
        return Ok(());
    }
    shared::install(
        layout,
        bundle(layout, record.settings_revision(), Role::Server)
            .await?
            .as_ref(),
    )?;
    keelson_config::store_without_fallback(layout, cluster)
}
