//! Creates the directory or the image of a volume once, and never an empty one instead of one that
//! is gone.
//!
//! The node's disk cannot tell the two apart, since it may be new, or not mounted. So the
//! PersistentVolume says it: the provisioner sets [`CREATE`] to `true`, and the agent sets it to
//! `false` before any pod has the directory. To set it to `true` again is to accept the loss.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{annotate, shape, state_of};
use keelson_client::{Client, Patch};
use keelson_volumes::outdated::{REMEMBERED, Remembered};
use keelson_volumes::storage::backups::RESTORING;
use keelson_volumes::storage::damage::DATA_IS_GONE;
use keelson_volumes::storage::directories::CREATE;
use keelson_volumes::{Activity, Phase, State, comparison, primary};
use nodeagent_host::machine::thresholds::Amount;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use nodeagent_volumes::sized::{Images, Pool, Reserve};
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::directories::Directories;
use super::room::Reclaimable;
use super::standbys::{Comparison, Standbys};

/// How long ago an earlier release's provisioner may have created a volume that counts as new.
const MAX_NEW_VOLUME_AGE: SignedDuration = SignedDuration::from_mins(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// The disk shows the commit of a move before the API does.
const MOVING: State = State::Busy(Activity::Move, Phase::Commit);

/// The reason why the directory of a provisioned volume is not available.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{DATA_IS_GONE}: the directory {path} is missing on this node, and no empty one is created in its place. Mount its disk or \
         put it back, or accept the loss: kubectl annotate pv {name} {CREATE}=true --overwrite"
    )]
    Lost { name: String, path: String },
    #[error("the volume is being restored from {0}; if that command no longer runs, type it again")]
    Restoring(String),
    #[error("the volume is {0}")]
    Busy(State),
    #[error("{0}")]
    Failed(String),
}

/// Creates the directories of newly provisioned volumes, and tells a new volume from one whose
/// directory was lost.
#[derive(Default)]
pub struct Provision {
    /// The volumes that the node had when this agent started, or has had a directory for since.
    /// `None` until they are listed.
    known: watch::Sender<Option<HashSet<String>>>,
    /// Notified when a pod finds that a volume's directory is lost or outdated, or has begun a new
    /// period in it.
    pub missed: Notify,
    /// Notified when a volume is found to have left for another node.
    pub departed: Notify,
    /// Notified when a pod is about to mount a shared volume.
    pub mounting: Notify,
    pub reclaimable: Reclaimable,
    pub standbys: Standbys,
    /// The node's eviction threshold for disk space, of which incoming volumes stay clear.
    pub disk_threshold: OnceLock<Amount>,
    fences: parking_lot::Mutex<Vec<Weak<str>>>,
}

/// Keeps pods from getting a volume until it is dropped.
pub struct Fence {
    _volume: Arc<str>,
}

impl Provision {
    /// Makes [`Provision::ensure`] fail for this volume. Pods that have it already are not
    /// affected.
    pub fn fence(&self, name: &str) -> Fence {
        let (volume, mut fences) = (Arc::from(name), self.fences.lock());
        fences.retain(|fence| fence.strong_count() > 0);
        fences.push(Arc::downgrade(&volume));
        Fence { _volume: volume }
    }

    pub fn is_fenced(&self, name: &str) -> bool {
        self.fences
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|fenced| *fenced == *name)
    }

    /// Updates the known volumes from a list of all volumes of the node: the first list fills the
    /// set, and later lists only remove from it.
    pub fn listed<'a>(&self, volumes: impl Iterator<Item = &'a PersistentVolume>) {
        let names: HashSet<String> = volumes
            .filter_map(|volume| volume.metadata.name.clone())
            .collect();
        self.known.send_modify(|known| {
            known
                .get_or_insert_with(|| names.clone())
                .retain(|name| names.contains(name))
        });
    }

    /// Creates the volume's directory if the volume is new, and annotates the PersistentVolume so
    /// that it is never created again. Fails if the directory of an older volume is missing.
    #[keelson_process::boxed]
    pub async fn ensure(
        &self,
        client: &Client,
        directories: &Directories,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let path = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.local.as_ref())
            .map(|local| local.path.clone());
        let path = path.unwrap_or_default();
        primary::may_attach(&state_of(volume)).map_err(Error::Busy)?;
        if self.is_fenced(&name) {
            return Err(Error::Busy(MOVING));
        }
        let (own, found) = (directories.clone(), volume.clone());
        // A move can be committed between any two of these calls.
        let inspect = move || {
            own.settle_move(&found)?;
            let exists = own.provide(&found)?;
            if exists {
                own.note_claim(&found)?;
            }
            Ok((exists, own.settle_move(&found)?))
        };
        let inspected = blocking_within(&path, FILE_SYSTEM_TIMEOUT, inspect)
            .await
            .flatten();
        let (exists, departure) =
            inspected.map_err(|error| Error::Failed(format!("cannot read {path}: {error}")))?;
        if departure.is_some() {
            self.departed.notify_one();
            return Err(Error::Busy(MOVING));
        }
        if !exists {
            if !directories.keeps(volume) || !self.may_create(volume).await? {
                let backup = keelson_client::annotation(&volume.metadata, RESTORING);
                return Err(backup
                    .map(str::to_owned)
                    .map_or(Error::Lost { name, path }, Error::Restoring));
            }
            self.create(directories.clone(), volume.clone(), &path)
                .await?;
        }
        self.known.send_if_modified(|known| {
            known
                .as_mut()
                .is_some_and(|known| known.insert(name.clone()))
        });
        if annotation(volume) == Some("false") {
            return Ok(());
        }
        let patch = Patch::Merge(
            json!({"metadata": {"uid": volume.metadata.uid, "annotations": {CREATE: "false"}}}),
        );
        match client.all::<PersistentVolume>().patch(&name, &patch).await {
            // An admission policy may forbid it, which must not keep the pod from starting. It is
            // tried again later.
            Err(error) if !error.is_forbidden() => Err(Error::Failed(format!(
                "cannot annotate PV {name:?}: {error}"
            ))),
            _ => Ok(()),
        }
    }

    /// Like [`Provision::ensure`], for a pod or an NFS server. The node's disk may have gone back
    /// in time, so its copy is first compared with what the volume remembers, and with its standby.
    pub async fn ensure_for_use(
        &self,
        client: &Client,
        directories: &Directories,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        self.ensure(client, directories, volume).await?;
        let state = state_of(volume);
        primary::may_mount(&state).map_err(Error::Busy)?;
        if self.standbys.comparison(&state).await == Some(Comparison::Behind) {
            return Err(Error::Busy(State::Behind));
        }
        if self
            .compare(directories, volume)
            .await?
            .is_some_and(|remembered| remembered.is_lost)
        {
            self.missed.notify_one();
            return Err(Error::Busy(State::Outdated));
        }
        let generation = state.generation();
        if self
            .on_disk(directories, volume, move |images, name| {
                images.open_for_writing(name, generation)
            })
            .await?
        {
            self.missed.notify_one();
        }
        Ok(())
    }

    /// Has the volume remember the lineage of its copy, or that the copy has lost writes.
    pub async fn remember(
        &self,
        client: &Client,
        directories: &Directories,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        let state = state_of(volume);
        let found = self.compare(directories, volume).await?;
        if state.is_restoring || found.as_ref() == state.remembered() {
            return Ok(());
        }
        match annotate(client, volume, json!({REMEMBERED: found})).await {
            // After a conflict, a newer version of the volume is on its way here. An API server of
            // release 0.7.0 forbids the write.
            Err(error) if !error.is_conflict() && !error.is_forbidden() => {
                Err(Error::Failed(error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Returns what the volume should remember.
    async fn compare(
        &self,
        directories: &Directories,
        volume: &PersistentVolume,
    ) -> Result<Option<Remembered>, Error> {
        let (state, own) = (
            state_of(volume),
            self.on_disk(directories, volume, Images::provenance)
                .await?,
        );
        Ok(comparison::remember(&state, own.as_ref()))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        directories: &Directories,
        volume: &PersistentVolume,
        work: impl FnOnce(&Images, &str) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (images, name) = (
            self.images(directories),
            volume.metadata.name.clone().unwrap_or_default(),
        );
        let what = format!("the record of {name}");
        let done = blocking_within(&what, FILE_SYSTEM_TIMEOUT, move || work(&images, &name))
            .await
            .flatten();
        done.map_err(|error| Error::Failed(format!("cannot read or write {what}: {error}")))
    }

    async fn create(
        &self,
        directories: Directories,
        volume: PersistentVolume,
        path: &str,
    ) -> Result<(), Error> {
        if state_of(&volume).image.source.is_some() {
            return Err(Error::Busy(State::Busy(Activity::Populate, Phase::Prepare)));
        }
        let images = self.images(&directories);
        let create = move || match shape(&volume).zip(volume.metadata.name.as_deref()) {
            Some((shape, name)) => images
                .create(name, shape)
                .and_then(|()| directories.provide(&volume))
                .map(drop),
            None => directories.ensure(&volume).map_err(std::io::Error::other),
        };
        blocking_within(path, FILE_SYSTEM_TIMEOUT, create)
            .await
            .flatten()
            .map_err(|error| Error::Failed(error.to_string()))
    }

    /// Returns the node's images, which stay clear of the level at which their disk [is
    /// short](super::room::is_short).
    pub fn images(&self, directories: &Directories) -> Images {
        const MARGIN: f64 = 0.02;
        let reserve = match self
            .disk_threshold
            .get()
            .copied()
            .unwrap_or(Amount::Bytes(0))
        {
            Amount::Bytes(bytes) => Reserve {
                bytes: bytes.saturating_add(bytes / 2),
                share: MARGIN,
            },
            Amount::Percent(percent) => Reserve {
                bytes: 0,
                share: percent / 100.0 * 1.5 + MARGIN,
            },
        };
        Images {
            pool: Pool {
                folder: directories.folder(),
                reserve,
            },
        }
    }

    /// Returns true if an empty directory may be created: the volume's [`CREATE`] annotation says
    /// so, or it has none and is new.
    async fn may_create(&self, volume: &PersistentVolume) -> Result<bool, Error> {
        if let Some(said) = annotation(volume) {
            return Ok(said == "true");
        }
        let mut known = self.known.subscribe();
        let listed = tokio::time::timeout(LIST_TIMEOUT, known.wait_for(Option::is_some))
            .await
            .ok()
            .and_then(Result::ok);
        let is_new = listed.and_then(|known| {
            known
                .as_ref()
                .map(|known| is_new(volume, known, Timestamp::now()))
        });
        is_new
            .ok_or_else(|| Error::Failed("the node's volumes have not been listed yet".to_owned()))
    }
}

/// Returns the value of the volume's [`CREATE`] annotation.
pub fn annotation(volume: &PersistentVolume) -> Option<&str> {
    keelson_client::annotation(&volume.metadata, CREATE)
}

/// Returns true if the volume was created recently and is not among the `known` ones. This decides
/// for volumes of earlier releases, which have no [`CREATE`] annotation.
fn is_new(volume: &PersistentVolume, known: &HashSet<String>, now: Timestamp) -> bool {
    let is_young = volume
        .metadata
        .creation_timestamp
        .as_ref()
        .is_some_and(|created| now.duration_since(created.0) < MAX_NEW_VOLUME_AGE);
    is_young
        && volume
            .metadata
            .name
            .as_ref()
            .is_some_and(|name| !known.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_volume_that_never_had_a_directory_gets_one() {
        let volume = |name: &str, minutes: i64, said: Option<&str>| -> PersistentVolume {
            let created = format!(
                "{:.0}",
                Timestamp::now() - SignedDuration::from_mins(minutes)
            );
            let annotations = said.map(|said| json!({CREATE: said}));
            let metadata =
                json!({"name": name, "creationTimestamp": created, "annotations": annotations});
            serde_json::from_value(json!({"metadata": metadata})).expect("a volume")
        };
        let provision = Provision::default();
        provision.listed([volume("before", 0, None)].iter());
        provision.listed([volume("before", 0, None), volume("since", 0, None)].iter());
        for (volume, expected) in [
            (volume("before", 0, None), false),
            (volume("before", 600, Some("true")), true),
            (volume("since", 0, None), true),
            (volume("since", 0, Some("false")), false),
            (volume("restored", 600, None), false),
        ] {
            assert_eq!(
                provision.may_create(&volume).await.expect("listed"),
                expected,
                "{:?}",
                volume.metadata
            );
        }
    }
}
