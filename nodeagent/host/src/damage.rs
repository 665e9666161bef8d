//! What the agent has found damaged, lost or hanging. The heartbeat reports it in events and in
//! conditions of the Node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::NodeCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_files::damage::{Failure, examine};
use keelson_questions::findings::{Finding, Shortage};
use keelson_volumes::storage::damage::{
    IMAGES_DAMAGED, PODS_STALLED, RUNTIME_RESET_FILE, VOLUMES_LOST,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::metrics;

/// Events that wait for the API server; older ones are in the log.
const MAX_EVENTS: usize = 64;
/// Names in the message of a condition.
const MAX_NAMES: usize = 10;
/// Twice the longest back-off of a pull: after this, no pod wants the image any more.
const IMAGE_WANTED: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Damage {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Reasons and messages of warnings.
    events: VecDeque<(&'static str, String)>,
    /// The images that cannot be repaired from what is on the node, and when each was last asked
    /// for.
    images: BTreeMap<String, Instant>,
    volumes: BTreeSet<String>,
    /// The shims and volumes that do not respond, each after its pod's namespace and name.
    stalled: BTreeSet<[String; 3]>,
    /// The eviction thresholds that were met at the last reading.
    shortages: Vec<Shortage>,
    /// A directory in which a write has failed for a fault of the disk.
    unwritable: Option<PathBuf>,
}

impl Damage {
    fn found(&self, kind: &str, reason: &'static str, message: String) {
        tracing::warn!(reason, "{message}");
        metrics::DAMAGE.inc(&[kind]);
        let events = &mut self.state.lock().events;
        if events.len() == MAX_EVENTS {
            events.pop_front();
        }
        events.push_back((reason, message));
        self.changed.notify_one();
    }

    pub fn image_repaired(&self, name: &str) {
        let message =
            format!("Image {name:?} was damaged on the disk, and has been unpacked again");
        self.found("image", "ImageDamaged", message);
    }

    pub fn image_unusable(&self, name: &str) {
        if self
            .state
            .lock()
            .images
            .insert(name.to_owned(), Instant::now())
            .is_none()
        {
            let message = format!(
                "Image {name:?} is damaged on the disk, and has to be pulled or loaded again"
            );
            self.found("image", "ImageDamaged", message);
        }
    }

    /// It is whole again, or has been removed.
    pub fn forget_image(&self, name: &str) {
        if self.state.lock().images.remove(name).is_some() {
            self.changed.notify_one();
        }
    }

    pub fn has_image(&self, name: &str) -> bool {
        self.state.lock().images.contains_key(name)
    }

    pub fn set_lost_volumes(&self, names: BTreeSet<String>) {
        let volumes = &mut self.state.lock().volumes;
        if *volumes != names {
            metrics::DAMAGE.add(&["volume"], names.difference(volumes).count() as u64);
            *volumes = names;
            self.changed.notify_one();
        }
    }

    /// `pod` is a namespace and a name.
    pub fn set_stalled(&self, pod: (&str, &str), what: &str, is_stalled: bool) {
        let (stalled, entry) = (
            &mut self.state.lock().stalled,
            [pod.0, pod.1, what].map(str::to_owned),
        );
        let has_changed = if is_stalled {
            stalled.insert(entry)
        } else {
            stalled.remove(&entry)
        };
        if has_changed {
            self.changed.notify_one();
        }
    }

    /// The pod has ended, and waits for nothing any more.
    pub fn forget_pod(&self, pod: (&str, &str)) {
        self.state
            .lock()
            .stalled
            .retain(|[namespace, name, _]| (namespace.as_str(), name.as_str()) != pod);
    }

    pub fn set_shortages(&self, shortages: Vec<Shortage>) {
        self.state.lock().shortages = shortages;
    }

    /// Returns what the Node's conditions have only in words, or not at all.
    pub fn findings(&self) -> Vec<Finding> {
        let state = self.state.lock();
        let stalled =
            state
                .stalled
                .iter()
                .cloned()
                .map(|[namespace, pod, part]| Finding::Stalled {
                    namespace,
                    pod,
                    part,
                });
        state
            .shortages
            .iter()
            .cloned()
            .map(Finding::Shortage)
            .chain(stalled)
            .collect()
    }

    /// A file system that has met an error makes itself read-only, or shuts down.
    pub fn write_failed(&self, directory: &Path, error: &std::io::Error) {
        if is_of_the_disk(error)
            && self
                .state
                .lock()
                .unwritable
                .replace(directory.to_owned())
                .is_none()
        {
            self.found("disk", "DiskNotWritable", unwritable(directory, error));
        }
    }

    /// Writes only after a write has failed, and until one succeeds.
    pub async fn check_disk(&self) -> Result<(), String> {
        let Some(directory) = self.state.lock().unwritable.clone() else {
            return Ok(());
        };
        let probe = directory.join(".writable");
        let written = keelson_process::spawn_blocking(move || {
            std::fs::create_dir_all(&probe).and_then(|()| std::fs::remove_dir(&probe))
        });
        if let Ok(Err(error)) = written.await
            && is_of_the_disk(&error)
        {
            return Err(unwritable(&directory, &error));
        }
        self.state.lock().unwritable = None;
        Ok(())
    }

    /// Takes the note that `keelson` leaves in the agent's directory when it has given containerd a
    /// new database.
    pub fn take_runtime_reset(&self, root: &Path) {
        let note = root.join(RUNTIME_RESET_FILE);
        if let Ok(why) = std::fs::read(&note) {
            let why = String::from_utf8_lossy(&why);
            let message = format!(
                "containerd was reset, so containers are created and images pulled again: {why}"
            );
            self.found("runtime", "ContainerRuntimeReset", message);
            // One that stays is reported again.
            let _ = keelson_files::Volatile.remove(&note);
        }
    }

    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub fn take_events(&self) -> VecDeque<(&'static str, String)> {
        std::mem::take(&mut self.state.lock().events)
    }

    /// A node has such a condition only once it has been true.
    pub fn conditions(&self, previous: &[NodeCondition], now: Timestamp) -> Vec<NodeCondition> {
        let mut state = self.state.lock();
        state
            .images
            .retain(|_, wanted| wanted.elapsed() < IMAGE_WANTED);
        metrics::UNUSABLE.set(&["image"], state.images.len() as f64);
        metrics::UNUSABLE.set(&["volume"], state.volumes.len() as f64);
        let stalled = Vec::from_iter(
            state
                .stalled
                .iter()
                .map(|[namespace, pod, part]| format!("{part} of pod {namespace}/{pod}")),
        );
        let all: [(&str, &str, Vec<&String>); 3] = [
            (
                IMAGES_DAMAGED,
                "these images are damaged and could not be pulled",
                state.images.keys().collect(),
            ),
            (
                VOLUMES_LOST,
                "the directories of these PersistentVolumes are gone",
                state.volumes.iter().collect(),
            ),
            (
                PODS_STALLED,
                "these do not respond",
                stalled.iter().collect(),
            ),
        ];
        let condition = |(kind, what, names): (&str, &str, Vec<&String>)| {
            let known = previous.iter().find(|condition| condition.type_ == kind);
            let (status, reason, message) = match names.is_empty() {
                true => {
                    known.map(|_| ("False", "Resolved", "there are none any more".to_owned()))?
                }
                false => ("True", kind, format!("{what}: {}", listed(&names))),
            };
            let since = known
                .filter(|known| known.status == status)
                .and_then(|known| known.last_transition_time.clone());
            Some(NodeCondition {
                type_: kind.to_owned(),
                status: status.to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message),
                last_heartbeat_time: Some(Time(now)),
                last_transition_time: Some(since.unwrap_or(Time(now))),
            })
        };
        all.into_iter().filter_map(condition).collect()
    }
}

/// One of the agent's JSON files, or `None` if it is not there. Blocks.
pub fn read_json<T: serde::de::DeserializeOwned>(
    path: &Path,
) -> Result<Option<T>, Failure<std::io::Error>> {
    use std::io::ErrorKind::{NotADirectory, NotFound};
    examine(|| match keelson_files::read(path) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    })
}

fn is_of_the_disk(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::ReadOnlyFilesystem
        || error.raw_os_error() == Some(libc::EIO)
}

fn unwritable(directory: &Path, error: &std::io::Error) -> String {
    format!(
        "the disk of {} takes no writes ({error}); check it, and mount it again",
        directory.display()
    )
}

fn listed(names: &[&String]) -> String {
    let first: Vec<&str> = names
        .iter()
        .take(MAX_NAMES)
        .map(|name| name.as_str())
        .collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
