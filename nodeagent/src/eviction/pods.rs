//! Measures what a pod uses, and evicts it.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use keelson_process::BoxError;
use nodeagent_host::machine::pressure::Resource;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_pods::memory::{EVICTED, PodVerdict};
use nodeagent_pods::message::Message;
use nodeagent_pods::state_file;
use nodeagent_resources::events::PodEvents;
use nodeagent_resources::{spec, volumes};
use nodeagent_runtime::{Container, ContainerFilter, Space};

use super::ranking::Candidate;
use super::survey::Files;

pub struct Pods {
    pub context: Context,
    pub directory: Directory,
}

impl Pods {
    /// Returns the pods that have neither ended nor been deleted.
    pub fn active(&self) -> Vec<Arc<Pod>> {
        self.directory
            .all()
            .into_iter()
            .filter(|pod| !spec::has_ended(pod) && !spec::is_deleted(pod))
            .collect()
    }

    pub async fn running(&self, uid: &str) -> Result<Vec<Container>, BoxError> {
        let filter = ContainerFilter {
            pod_uid: Some(uid.to_owned()),
            ..ContainerFilter::default()
        };
        let containers = self.context.runtime.containers(&filter).await?;
        Ok(containers
            .into_iter()
            .filter(Container::is_running)
            .collect())
    }

    pub async fn evict(&self, pod: &Pod, signal: &str, message: String, grace: i64) {
        nodeagent_host::metrics::EVICTIONS.inc(&[signal]);
        tracing::warn!(pod = spec::long_name(pod), message, "evicted");
        PodEvents::new(&self.context.recorder, pod).pod_warning(EVICTED, &message);
        let verdict = PodVerdict {
            reason: EVICTED.to_owned(),
            message,
            grace: Some(grace),
            refused: false,
        };
        self.directory
            .send(spec::uid(pod), Message::Condemned(verdict))
            .await;
    }

    /// `None` for a pod of which nothing runs: it has nothing to give.
    pub async fn measure(
        &self,
        pod: Arc<Pod>,
        resource: Resource,
        files: Files,
    ) -> Result<Option<Candidate>, BoxError> {
        let runtime = &self.context.runtime;
        let running = self.running(spec::uid(&pod)).await?;
        let Some(first) = running.first() else {
            return Ok(None);
        };
        let amount = |space: Space| {
            if resource == Resource::Inodes {
                space.inodes
            } else {
                space.bytes
            }
        };
        let mut containers = Vec::with_capacity(running.len());
        for container in &running {
            let usage = match resource {
                Resource::Memory => runtime
                    .usage(&container.id)
                    .map_or(0, |usage| usage.memory_working_set_bytes),
                Resource::Pids => runtime.usage(&container.id).map_or(0, |usage| usage.pids),
                Resource::Disk | Resource::Inodes => {
                    let layer = if files.layers {
                        amount(runtime.written(container).await?)
                    } else {
                        0
                    };
                    layer
                        + if files.logs {
                            amount(Space::of_logs(container).await?)
                        } else {
                            0
                        }
                }
            };
            containers.push((container.name.clone(), usage));
        }
        let of_pod = match resource {
            Resource::Memory | Resource::Pids => {
                let sandbox = runtime.sandbox(&first.sandbox_id).await?;
                let usage = sandbox
                    .and_then(|sandbox| runtime.usage(&sandbox.cgroup_parent))
                    .unwrap_or_default();
                if resource == Resource::Memory {
                    usage.memory_working_set_bytes
                } else {
                    usage.pids
                }
            }
            Resource::Disk | Resource::Inodes => {
                let shared = if files.volumes {
                    amount(self.volumes(&pod).await?)
                } else {
                    0
                };
                shared + containers.iter().map(|(_, usage)| usage).sum::<u64>()
            }
        };
        Ok(Some(Candidate {
            pod,
            usage: of_pod,
            containers,
        }))
    }

    /// The emptyDirs that lie on the disk and the volumes that images declare, but not what drivers
    /// have mounted.
    async fn volumes(&self, pod: &Pod) -> Result<Space, BoxError> {
        let directory: PathBuf = state_file::directory(&self.context.node.root_dir, spec::uid(pod));
        // Containers can write to the pod's /etc/hosts and its like too (CVE-2020-8557).
        let mut own = ["containers", "etc-hosts", "hostname", "resolv.conf"]
            .map(|name| directory.join(name))
            .to_vec();
        own.push(volumes::empty_dirs(&directory));
        Ok(
            futures::future::try_join_all(own.into_iter().map(Space::measure))
                .await?
                .into_iter()
                .sum(),
        )
    }
}
