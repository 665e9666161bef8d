//! What volumes, containers and logs take of their disks.
//!
//! That means walking through directories, and asking file servers that may hang. So there is one measurement at a time, it
//! serves for a while, and who has waited long enough gets the one before.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;

use crate::context::Context;
use crate::pods::state_file;
use crate::runtime::{ContainerFilter, Space};
use crate::spec;
use crate::volumes::{self, claimed};

const SERVES_FOR: Duration = Duration::from_secs(10);
/// A measurement that took long serves for so many times as long.
const THRIFT: u32 = 20;
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Disks {
    pub at: Timestamp,
    /// The agent's own.
    pub node: FileSystem,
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
    fn at(path: &Path) -> Option<FileSystem> {
        let status = statvfs(path).ok()?;
        let space = |blocks: u64, inodes: u64| Space { bytes: blocks * status.fragment_size(), inodes };
        let taken =
            (status.blocks().saturating_sub(status.blocks_free()), status.files().saturating_sub(status.files_free()));
        Some(FileSystem {
            capacity: space(status.blocks(), status.files()),
            available: space(status.blocks_available(), status.files_free()),
            used: space(taken.0, taken.1),
        })
    }
}

#[derive(Default)]
pub struct Gauge {
    last: Arc<Mutex<Arc<Disks>>>,
    /// Held by who measures: until when the last measurement serves.
    turn: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl Gauge {
    pub async fn read(&self, context: &Context, pods: Vec<Arc<Pod>>) -> Arc<Disks> {
        let renewal = async {
            let mut turn = self.turn.clone().lock_owned().await;
            if turn.is_some_and(|until| Instant::now() < until) {
                return;
            }
            let (context, last) = (context.clone(), self.last.clone());
            let measuring = tokio::spawn(async move {
                let begun = Instant::now();
                if let Some(disks) = measure(context, pods).await {
                    *last.lock() = Arc::new(disks);
                }
                *turn = Some(Instant::now() + SERVES_FOR.max(begun.elapsed() * THRIFT));
            });
            let _ = measuring.await;
        };
        let _ = tokio::time::timeout(TIMEOUT, renewal).await;
        self.last.lock().clone()
    }
}

async fn measure(context: Context, pods: Vec<Arc<Pod>>) -> Option<Disks> {
    let runtime = &context.runtime;
    let mut written = Vec::new();
    for container in runtime.containers(&ContainerFilter::default()).await.ok()? {
        if container.is_running() {
            written.push((runtime.written(&container).await.unwrap_or_default(), container));
        }
    }
    let images = runtime.images().await.ok()?.iter().map(|image| image.size).sum();
    let walk = move || {
        let root = &context.node.root_dir;
        let containers = written.into_iter().map(|(written, container)| {
            let logs = container.log_path.parent().and_then(|logs| Space::below(logs).ok());
            (container.id, (written, logs.unwrap_or_default()))
        });
        Some(Disks {
            at: Timestamp::now(),
            node: FileSystem::at(root)?,
            images,
            containers: containers.collect(),
            volumes: pods.iter().filter(|pod| !spec::has_ended(pod)).flat_map(|pod| volumes_of(root, pod)).collect(),
        })
    };
    crate::untrusted::blocking(walk).await.ok()?
}

/// A volume behind a claim tells of the file system that it lies on, one of the pod's own of what is in it.
fn volumes_of(root: &Path, pod: &Pod) -> Vec<Volume> {
    let directory = state_file::directory(root, spec::uid(pod));
    let declared = spec::spec(pod).volumes.iter().flatten();
    let measured = declared.filter(|volume| volume.host_path.is_none()).filter_map(|volume| {
        let path = volumes::path(&directory, volume).filter(|path| path.is_dir())?;
        let mut file_system = FileSystem::at(&path)?;
        let is_own = claimed::path(&directory, volume).is_none() && volume.nfs.is_none() && volume.image.is_none();
        if is_own {
            file_system.used = Space::below(&path).ok()?;
        }
        Some(Volume {
            pod_uid: spec::uid(pod).to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            name: volume.name.clone(),
            claim: keelson_client::storage::claim_behind(spec::name(pod), volume),
            is_ephemeral: is_own && volume.empty_dir.as_ref().is_none_or(|one| one.medium.as_deref() != Some("Memory")),
            file_system,
        })
    });
    measured.collect()
}
