//! What volumes, containers and logs take of their disks.
//!
//! That means walking through directories, and asking file servers that may hang. So there is one
//! measurement at a time, it serves for a while, and who has waited long enough gets the one
//! before. A volume that hangs is left out.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{self, Pod};
use nodeagent_host::machine::readings::status_within;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, await_response, blocking_within};
use nodeagent_pods::context::Context;
use nodeagent_pods::state_file;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::{self, claimed};
use nodeagent_runtime::{ContainerFilter, Space};
use parking_lot::Mutex;

const MIN_CACHE_TIME: Duration = Duration::from_secs(10);
/// A measurement that took long serves for so many times as long.
const THRIFT: u32 = 20;
const MAX_CACHE_TIME: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(3);
/// For the size of a mounted file system.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Volumes that are measured at once.
const PARALLEL: usize = 8;

#[derive(Default)]
pub struct Disks {
    pub at: Timestamp,
    /// The agent's own.
    pub node: FileSystem,
    /// That of images and writable layers.
    pub of_images: FileSystem,
    pub of_logs: FileSystem,
    /// Bytes.
    pub images: u64,
    /// What each wrote over its image, and its logs; by the container's id.
    pub containers: HashMap<String, (Space, Space)>,
    pub volumes: Vec<Volume>,
}

pub struct Volume {
    pub pod_uid: String,
    pub namespace: String,
    pub name: String,
    pub claim: Option<String>,
    /// It lies on the node's disk and goes with its pod.
    pub is_ephemeral: bool,
    pub file_system: FileSystem,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct FileSystem {
    pub capacity: Space,
    pub available: Space,
    pub used: Space,
}

impl FileSystem {
    /// `None` for a file system that does not respond, and for what is no directory.
    async fn at(path: &Path) -> Option<FileSystem> {
        let status = status_within(path, MOUNT_TIMEOUT).await.ok()?;
        let space = |blocks: u64, inodes: u64| Space {
            bytes: blocks * status.fragment_size(),
            inodes,
        };
        let taken = (
            status.blocks().saturating_sub(status.blocks_free()),
            status.files().saturating_sub(status.files_free()),
        );
        Some(FileSystem {
            capacity: space(status.blocks(), status.files()),
            available: space(status.blocks_available(), status.files_free()),
            used: space(taken.0, taken.1),
        })
    }
}

#[derive(Default)]
pub struct Gauge<T> {
    last: Arc<Mutex<Arc<T>>>,
    /// Held by who measures: until when the last measurement serves.
    turn: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl<T: Send + Sync + 'static> Gauge<T> {
    pub async fn read(&self, measure: impl Future<Output = Option<T>> + Send + 'static) -> Arc<T> {
        let renewal = async {
            let mut turn = self.turn.clone().lock_owned().await;
            if turn.is_some_and(|until| Instant::now() < until) {
                return;
            }
            let last = self.last.clone();
            let measuring = keelson_process::spawn(async move {
                let begun = Instant::now();
                if let Some(measured) = measure.await {
                    *last.lock() = Arc::new(measured);
                }
                *turn = Some(
                    Instant::now()
                        + (begun.elapsed() * THRIFT).clamp(MIN_CACHE_TIME, MAX_CACHE_TIME),
                );
            });
            let _ = measuring.await;
        };
        let _ = tokio::time::timeout(TIMEOUT, renewal).await;
        self.last.lock().clone()
    }
}

/// Returns the bytes that each local volume takes, by its name.
pub async fn measure_directories(context: Context) -> Option<HashMap<String, u64>> {
    let images = context.images();
    let list = move || {
        let entries =
            std::fs::read_dir(&images.pool.folder)?.collect::<std::io::Result<Vec<_>>>()?;
        Ok((entries, HashMap::from_iter(images.used_bytes()?)))
    };
    let (entries, mut used) =
        blocking_within("the folder of the volumes", FILE_SYSTEM_TIMEOUT, list)
            .await
            .flatten()
            .ok()?;
    for entry in entries
        .iter()
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
    {
        let space = Space::measure(entry.path()).await;
        used.extend(space.map(|space| (entry.file_name().display().to_string(), space.bytes)));
    }
    Some(used)
}

pub async fn measure(context: Context, pods: Vec<Arc<Pod>>) -> Option<Disks> {
    let (runtime, root) = (&context.runtime, &context.node.root_dir);
    let images = runtime
        .images()
        .await
        .ok()?
        .iter()
        .map(|image| image.size)
        .sum();
    let of_logs = FileSystem::at(runtime.log_directory()).await;
    let mut containers = HashMap::new();
    for container in runtime.containers(&ContainerFilter::default()).await.ok()? {
        if container.is_running() {
            let written = runtime.written(&container).await.unwrap_or_default();
            let logs = if of_logs.is_some() {
                Space::of_logs(&container).await.ok()
            } else {
                None
            };
            containers.insert(container.id, (written, logs.unwrap_or_default()));
        }
    }
    let mut volumes = Vec::new();
    for pod in pods.iter().filter(|pod| !spec::has_ended(pod)) {
        volumes.extend(
            spec::spec(pod)
                .volumes
                .iter()
                .flatten()
                .map(|volume| measure_volume(root, pod, volume)),
        );
    }
    let volumes: Vec<_> = stream::iter(volumes).buffered(PARALLEL).collect().await;
    let node = FileSystem::at(root).await?;
    Some(Disks {
        at: Timestamp::now(),
        node,
        of_images: FileSystem::at(runtime.image_directory().await.ok()?).await?,
        of_logs: of_logs.unwrap_or(node),
        images,
        containers,
        volumes: volumes.into_iter().flatten().collect(),
    })
}

/// A volume behind a claim tells of the file system that it lies on, one of the pod's own of what
/// is in it.
async fn measure_volume(root: &Path, pod: &Pod, volume: &v1::Volume) -> Option<Volume> {
    let directory = state_file::directory(root, spec::uid(pod));
    let path = volumes::path(&directory, volume).filter(|_| volume.host_path.is_none())?;
    let is_own = claimed::path(&directory, volume).is_none()
        && volume.nfs.is_none()
        && volume.image.is_none();
    if !is_own {
        await_response(&path, MOUNT_TIMEOUT).await.ok()?;
    }
    let mut file_system = FileSystem::at(&path).await?;
    if is_own {
        file_system.used = tokio::time::timeout(FILE_SYSTEM_TIMEOUT, Space::measure(path))
            .await
            .ok()?
            .ok()?;
    }
    Some(Volume {
        pod_uid: spec::uid(pod).to_owned(),
        namespace: spec::namespace(pod).to_owned(),
        name: volume.name.clone(),
        claim: keelson_client::storage::claim_behind(spec::name(pod), volume),
        is_ephemeral: is_own
            && volume
                .empty_dir
                .as_ref()
                .is_none_or(|one| one.medium.as_deref() != Some("Memory")),
        file_system,
    })
}
