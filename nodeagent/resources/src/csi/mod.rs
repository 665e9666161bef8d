//! Volumes of CSI drivers.
//!
//! A volume comes to a pod by `in use → attached → written down → staged →
//! published`, and leaves by the same steps backwards. The node calls it in use before it reads the
//! attachment, so the controller never detaches what is being mounted. The record is on disk before
//! the driver hears of it, so an agent that was killed knows what to undo. Drivers take every call
//! twice, so all else is kept in memory and done again after a restart. A volume has left when the
//! kernel shows no mount of it, whatever its driver responds.

mod allocatable;
mod announce;
mod driver;
mod expand;
mod messages;
mod mounts;
mod publish;
mod record;
mod registration;
mod release;
mod unknown;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use driver::Driver;
use k8s_openapi::api::core::v1::{Secret, SecretReference};
use keelson_client::Client;
use keelson_client::events::EventRecorder;
use keelson_process::BoxError;
use messages::Texts;
use nodeagent_host::fairness::KeyedSemaphore;
use parking_lot::Mutex;
use record::{Found, Key, Record};
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
pub use wanted::Wanted;

use crate::volumes::tokens::Tokens;

/// Drivers register within this after the agent's start, so until then it is no news that one is
/// missing.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);

/// This is the error of a volume that the node has no room to attach. Its pod has to go to another
/// node.
pub const LIMIT_REACHED: &str = "Node has reached its volume attachment limit, rejecting pod.";

pub struct Csi {
    client: Client,
    recorder: EventRecorder,
    tokens: Tokens,
    root: PathBuf,
    node: String,
    /// The CSI drivers, keyed by name.
    drivers: watch::Sender<BTreeMap<String, Arc<Driver>>>,
    uses: Mutex<BTreeMap<Key, Use>>,
    /// Volumes that an earlier agent left without a readable record.
    unknown: Mutex<BTreeSet<Key>>,
    /// A driver gets one call at a time about a volume.
    turns: KeyedSemaphore,
    /// The node's `volumesInUse`, if it is known.
    reported: tokio::sync::Mutex<Option<Vec<String>>>,
    reminder: Notify,
}

/// A volume that a pod has, or is about to get.
#[derive(Clone, Default)]
struct Use {
    record: Record,
    is_published: bool,
    /// The driver published it by a mount. Some only write files, or make a device.
    was_mounted: bool,
    /// The size that it is known to have on this node.
    bytes: i64,
    /// There is more to do that no change in the API will bring up.
    is_due: bool,
}

impl Csi {
    /// `root` is the agent's directory.
    pub fn new(
        client: Client,
        recorder: EventRecorder,
        tokens: Tokens,
        root: &Path,
        node: &str,
    ) -> std::io::Result<Csi> {
        for folder in ["pods", "plugins", crate::plugins::registry::FOLDER] {
            std::fs::create_dir_all(root.join(folder))?;
        }
        let (mut uses, mut unknown) = (BTreeMap::new(), BTreeSet::new());
        for (key, found) in Record::all(root)? {
            match found {
                Found::Recorded(record) => drop(uses.insert(
                    key,
                    Use {
                        record,
                        ..Use::default()
                    },
                )),
                Found::Unknown => drop(unknown.insert(key)),
            }
        }
        Ok(Csi {
            client,
            recorder,
            tokens,
            root: root.to_owned(),
            node: node.to_owned(),
            drivers: watch::Sender::default(),
            uses: Mutex::new(uses),
            unknown: Mutex::new(unknown),
            turns: KeyedSemaphore::new(1),
            reported: tokio::sync::Mutex::default(),
            reminder: Notify::new(),
        })
    }

    /// Waits until it is time for some pods to ask for their volumes again, and gives their uids.
    pub async fn due(&self) -> Vec<String> {
        self.reminder.notified().await;
        self.uses
            .lock()
            .values()
            .filter(|used| used.is_due)
            .map(|used| used.record.pod_uid.clone())
            .collect()
    }

    fn note(&self, record: &Record, change: impl FnOnce(&mut Use)) {
        if let Some(used) = self.uses.lock().get_mut(&key(record)) {
            change(used);
        }
    }

    async fn driver(&self, name: &str) -> Result<Arc<Driver>, BoxError> {
        let mut drivers = self.drivers.subscribe();
        match tokio::time::timeout(
            DRIVER_TIMEOUT,
            drivers.wait_for(|drivers| drivers.contains_key(name)),
        )
        .await
        {
            Ok(Ok(drivers)) => Ok(drivers[name].clone()),
            _ => Err(
                format!("driver name {name} not found in the list of registered CSI drivers")
                    .into(),
            ),
        }
    }

    async fn turn(&self, record: &Record) -> OwnedSemaphorePermit {
        self.turns.acquire(&record.unique_name()).await
    }

    async fn secrets(&self, reference: Option<&SecretReference>) -> Result<Texts, BoxError> {
        let Some(SecretReference {
            name: Some(name),
            namespace: Some(namespace),
        }) = reference
        else {
            return Ok(Texts::new());
        };
        let secret = self.client.namespaced::<Secret>(namespace).get(name).await;
        let secret = secret.map_err(|error| {
            format!(
                "failed to find the secret {name} in the namespace {namespace} with error: {error}"
            )
        })?;
        let data = secret.data.into_iter().flatten();
        Ok(data
            .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
            .collect())
    }
}

fn key(record: &Record) -> Key {
    (record.pod_uid.clone(), record.name.clone())
}
