//! The devices of this node: those of device plugins, which the node allocates, and those of DRA
//! drivers, which the scheduler does.
//!
//! A pod gets its devices before each sandbox, so also after a reboot, and gives them back when its
//! sandbox has stopped. What it has is written to its directory ([`record`]), so an agent that
//! restarts gives no device to two pods and forgets no claim. Plugins are called from the pod's own
//! operations, never from admission: one that hangs holds up only the pods that need it.

mod allocation;
mod claims;
mod drivers;
mod given;
mod health;
mod inventory;
mod messages;
mod plugin;
mod pod_resources;
mod record;
mod registration;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub use allocation::{AllocationError, rejection, shortage};
pub use given::Given;
use inventory::Inventory;
use k8s_openapi::api::core::v1::{NodeStatus, Pod, PodStatus, ResourceHealth, ResourceStatus};
use keelson_client::Client;
use keelson_process::{Process, supervised};
use parking_lot::Mutex;
use record::Record;
use tokio::sync::{Notify, OwnedMutexGuard, watch};

use crate::plugins::{registry, server};
use crate::{cpus, spec};

/// Plugins register again within this time after the agent's start. Until then it is no news that
/// one is missing.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the pods of this node.
pub type Pods = Arc<dyn Fn() -> Vec<Arc<Pod>> + Send + Sync>;

pub struct Devices {
    /// The agent's directory.
    root: PathBuf,
    node: String,
    client: Client,
    inventory: watch::Sender<Inventory>,
    /// The registered DRA drivers, the newest last: a driver has two instances during its rolling
    /// update.
    drivers: watch::Sender<Vec<drivers::Driver>>,
    /// Tells the registrations of a plugin apart.
    registrations: AtomicU64,
    /// The device records, keyed by pod UID. Only pods that have devices are here.
    records: Mutex<BTreeMap<String, Record>>,
    /// Locks keyed by resource name or ResourceClaim UID, so that only one pod at a time allocates,
    /// prepares or unprepares each.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    capacity_changed: Notify,
    /// Pods whose status has to show another health of their devices.
    affected: Mutex<BTreeSet<String>>,
    health_changed: Notify,
    reports: Mutex<health::Reports>,
}

impl Devices {
    /// Reads what an agent before this one wrote down.
    pub fn load(root: &Path, node: &str, client: Client) -> Devices {
        Devices {
            root: root.to_owned(),
            node: node.to_owned(),
            client,
            inventory: watch::Sender::new(Inventory::remembered(
                record::load_resources(root),
                Instant::now(),
            )),
            drivers: watch::Sender::default(),
            registrations: AtomicU64::new(0),
            records: Mutex::new(Record::load_all(root)),
            locks: Mutex::default(),
            capacity_changed: Notify::new(),
            affected: Mutex::default(),
            health_changed: Notify::new(),
            reports: Mutex::default(),
        }
    }

    /// Opens the kubelet's sockets and follows the plugins until the process stops.
    pub fn start(
        self: &Arc<Self>,
        process: &Process,
        pods: Pods,
        cpus: Arc<cpus::Manager>,
    ) -> io::Result<()> {
        for folder in [plugin::FOLDER, pod_resources::FOLDER, registry::FOLDER] {
            std::fs::create_dir_all(self.root.join(folder))?;
        }
        // Plugins register again when their socket is removed (Intel's), or when the kubelet's is
        // created (NVIDIA's).
        for (_, socket) in registry::sockets(&self.root.join(plugin::FOLDER)) {
            nodeagent_host::untrusted::remove_tree(&socket)?;
        }
        for (name, folder, handler) in [
            (
                "device plugin registration",
                plugin::FOLDER,
                self.registration_service(process.shutdown.clone()),
            ),
            (
                "pod resources",
                pod_resources::FOLDER,
                self.pod_resources_service(pods, cpus),
            ),
        ] {
            let listener = Arc::new(server::listen(&self.root.join(folder), "kubelet.sock")?);
            supervise(process, name, move || {
                server::serve(listener.clone(), handler.clone())
            });
        }
        let devices = self.clone();
        supervise(process, "plugin registry", move || {
            devices.clone().follow_registry()
        });
        let devices = self.clone();
        supervise(process, "stale ResourceSlices", move || {
            devices.clone().remove_stale_slices()
        });
        Ok(())
    }

    /// How many devices of each plugin's resource pods can be admitted for.
    pub fn supply(&self) -> BTreeMap<String, i64> {
        self.inventory.borrow().supply()
    }

    pub async fn capacity_changed(&self) {
        self.capacity_changed.notified().await;
    }

    /// Adds the plugins' resources to the node's status. `known` is the status that the API has.
    pub fn show_capacity(&self, known: &NodeStatus, wanted: &mut NodeStatus) {
        self.change_inventory(|inventory| inventory.forget_expired(known, Instant::now()));
        self.inventory.borrow().show(wanted, Instant::now());
    }

    /// Waits until the health of allocated devices may have changed, and returns the uids of their
    /// pods.
    pub async fn affected_pods(&self) -> BTreeSet<String> {
        self.health_changed.notified().await;
        std::mem::take(&mut self.affected.lock())
    }

    /// Fills in each container's `allocatedResourcesStatus` (KEP-4680).
    pub fn show_health(&self, pod: &Pod, status: &mut PodStatus) {
        let Some(record) = self.record(spec::uid(pod)) else {
            return;
        };
        let inventory = self.inventory.borrow();
        for container in status.container_statuses.iter_mut().flatten() {
            for assignment in record.assignments_of(&container.name) {
                let health = |id: &String| ResourceHealth {
                    resource_id: id.clone(),
                    health: Some(inventory.health(&assignment.resource, id).to_owned()),
                    ..ResourceHealth::default()
                };
                let resources = Some(assignment.devices.keys().map(health).collect());
                let shown = ResourceStatus {
                    name: assignment.resource.clone(),
                    resources,
                };
                container
                    .allocated_resources_status
                    .get_or_insert_default()
                    .push(shown);
            }
            let declared = spec::find_container(pod, &container.name);
            for shown in declared
                .into_iter()
                .flat_map(|(declared, _)| self.health_of_claims(&record, declared))
            {
                container
                    .allocated_resources_status
                    .get_or_insert_default()
                    .push(shown);
            }
        }
    }

    /// Whether a DRA driver may have prepared something for the pod.
    pub fn has_claims(&self, pod_uid: &str) -> bool {
        self.records
            .lock()
            .get(pod_uid)
            .is_some_and(|record| !record.claims.is_empty())
    }

    /// The uids of the pods that have devices.
    pub fn holders(&self) -> Vec<String> {
        self.records.lock().keys().cloned().collect()
    }

    /// Takes all devices from a pod that has no running container.
    #[keelson_process::boxed]
    pub async fn release(&self, pod_uid: &str) -> Result<(), String> {
        let Some(record) = self.record(pod_uid) else {
            return Ok(());
        };
        self.change_record(pod_uid, |record| record.assignments.clear())
            .await?;
        for claim in &record.claims {
            self.unprepare(pod_uid, claim).await?;
        }
        Ok(())
    }

    fn record(&self, pod_uid: &str) -> Option<Record> {
        self.records.lock().get(pod_uid).cloned()
    }

    /// A pod runs one operation on its devices at a time. The change counts once it is on disk.
    async fn change_record(
        &self,
        pod_uid: &str,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), String> {
        let mut record = self.record(pod_uid).unwrap_or_default();
        change(&mut record);
        let (root, uid) = (self.root.clone(), pod_uid.to_owned());
        let saved =
            nodeagent_host::untrusted::blocking(move || record.save(&root, &uid).map(|()| record))
                .await
                .flatten();
        let record = saved.map_err(|error| format!("cannot save the pod's devices: {error}"))?;
        match record.is_empty() {
            true => self.records.lock().remove(pod_uid),
            false => self.records.lock().insert(pod_uid.to_owned(), record),
        };
        Ok(())
    }

    /// `change` returns whether it changed anything.
    fn change_inventory(&self, change: impl FnOnce(&mut Inventory) -> bool) {
        let is_changed = self.inventory.send_if_modified(|inventory| {
            let before = inventory.supply();
            let is_changed = change(inventory);
            if inventory.supply() != before
                && let Err(error) = record::save_resources(&self.root, inventory.supply())
            {
                tracing::warn!(%error, "cannot save the resources of device plugins");
            }
            is_changed
        });
        if is_changed {
            self.capacity_changed.notify_one();
            self.announce_health();
        }
    }

    /// Has the pods with devices report their status again.
    fn announce_health(&self) {
        let holders = self.holders();
        self.affected.lock().extend(holders);
        self.health_changed.notify_one();
    }

    fn next_registration(&self) -> u64 {
        self.registrations.fetch_add(1, Ordering::Relaxed)
    }

    async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            locks.entry(key.to_owned()).or_default().clone()
        };
        lock.lock_owned().await
    }
}

/// Runs a loop under supervision until the process stops.
fn supervise<Loop: Future<Output = ()> + Send + 'static>(
    process: &Process,
    name: &'static str,
    make: impl Fn() -> Loop + Send + Sync + 'static,
) {
    let shutdown = process.shutdown.clone();
    keelson_process::spawn(async move {
        shutdown
            .token()
            .run_until_cancelled(supervised!(name, make()))
            .await
    });
}
