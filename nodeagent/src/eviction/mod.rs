//! Pods leave when the node runs short of memory, disk, inodes or process ids: one at a time, in the kubelet's order and with
//! its words. Before one goes for want of disk, everything goes that nobody uses.

mod limits;
mod message;
mod ranking;
mod soft;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use keelson_process::BoxError;
use tokio::sync::{Notify, watch};

use crate::context::Context;
use crate::events::{self, PodEvents};
use crate::images::collector::Collector;
use crate::machine::pressure::{Lasting, Pressure, Readings, Resource, Shortage};
use crate::machine::thresholds::Thresholds;
use crate::pods::dispatcher::Directory;
use crate::pods::memory::{EVICTED, PodVerdict};
use crate::pods::message::Message;
use crate::pods::state_file;
use crate::runtime::{Container, ContainerFilter, Space};
use crate::{spec, volumes};
use ranking::Candidate;

pub use soft::Soft;

const PERIOD: Duration = Duration::from_secs(10);
/// For this long nobody else has to go while one is on its way out.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Seconds between the stop signal and the kill.
const GRACE: i64 = 1;

pub struct Evictor {
    pub context: Context,
    pub directory: Directory,
    pub collector: Collector,
    pub thresholds: Thresholds,
    pub soft: Vec<Soft>,
    /// Seconds that a pod gets at most when a soft threshold evicts it.
    pub soft_grace: i64,
    pub lasting: Lasting,
    /// What the node's conditions say.
    pub pressure: watch::Sender<Pressure>,
    /// Notified when that has changed.
    pub changed: Arc<Notify>,
    /// The pod that was evicted last.
    pub leaving: Option<(String, Instant)>,
}

/// The signal, in metrics, of a pod that has written more than it may.
const OVER_LIMIT: &str = "ephemeralpodfs.limit";

impl Evictor {
    /// Runs until the process stops. It can be called again after a panic.
    pub(crate) async fn keep(&mut self) -> Result<(), BoxError> {
        loop {
            if let Err(error) = self.sync().await {
                tracing::warn!(%error, "cannot tell whether the node is short of anything, or relieve it");
            }
            self.hold_to_limits().await;
            tokio::select! {
                () = tokio::time::sleep(PERIOD) => {}
                () = self.context.process.shutdown.begun() => return Ok(()),
            }
        }
    }

    /// All that is short, and the shortages for which pods have to go, each with the seconds that they get.
    fn shortages(&mut self) -> std::io::Result<(Pressure, Vec<(Shortage, i64)>)> {
        let readings = Readings::read(&self.context.node.root_dir)?;
        let mut all = readings.shortages(&self.thresholds);
        let mut urgent: Vec<_> = all.iter().map(|shortage| (*shortage, GRACE)).collect();
        for (shortage, is_due) in self.soft.iter_mut().filter_map(|soft| soft.evaluate(&readings, Instant::now())) {
            all.push(shortage);
            urgent.extend(is_due.then_some((shortage, self.soft_grace.max(GRACE))));
        }
        Ok((Pressure::of(&all), urgent))
    }

    async fn sync(&mut self) -> Result<(), BoxError> {
        let (pressure, shortages) = self.shortages()?;
        let now = self.lasting.evaluate(pressure, Instant::now());
        if self.pressure.send_if_modified(|known| std::mem::replace(known, now) != now) {
            self.changed.notify_one();
        }
        let Some((shortage, grace)) = shortages.first() else { return Ok(()) };
        if self.is_one_leaving().await? {
            return Ok(());
        }
        let resource = shortage.resource.name();
        tracing::warn!(resource, shortage.available, shortage.threshold, "the node is short of a resource");
        let node = events::of_node(&self.context.node.name);
        self.context.recorder.warning(&node, "EvictionThresholdMet", format!("Attempting to reclaim {resource}"));
        if matches!(shortage.resource, Resource::Disk | Resource::Inodes) {
            self.remove_dead_containers().await?;
            self.collector.remove_unused().await;
            if !self.shortages()?.1.iter().any(|(left, _)| left.resource == shortage.resource) {
                return Ok(());
            }
        }
        self.evict_one(shortage, *grace).await
    }

    async fn is_one_leaving(&mut self) -> Result<bool, BoxError> {
        let Some((uid, since)) = &self.leaving else { return Ok(false) };
        let has_files = volumes::empty_dirs(&state_file::directory(&self.context.node.root_dir, uid)).exists();
        let is_there = since.elapsed() < TIMEOUT && (has_files || !self.running(uid).await?.is_empty());
        if !is_there {
            self.leaving = None;
        }
        Ok(is_there)
    }

    async fn running(&self, uid: &str) -> Result<Vec<Container>, BoxError> {
        let filter = ContainerFilter { pod_uid: Some(uid.to_owned()), ..ContainerFilter::default() };
        let containers = self.context.runtime.containers(&filter).await?;
        Ok(containers.into_iter().filter(Container::is_running).collect())
    }

    /// Those that others have followed: the last one of each name tells how it ended.
    async fn remove_dead_containers(&self) -> Result<(), BoxError> {
        let mut followed = HashSet::new();
        for container in self.context.runtime.containers(&ContainerFilter::default()).await?.into_iter().rev() {
            let is_newest = followed.insert((container.pod.uid.clone(), container.name.clone()));
            if !is_newest && container.exit().is_some() {
                self.context.runtime.remove_container(&container.id).await?;
                self.directory.send(&container.pod.uid, Message::ContainerChanged(container.id)).await;
            }
        }
        Ok(())
    }

    async fn evict_one(&mut self, shortage: &Shortage, grace: i64) -> Result<(), BoxError> {
        let mut candidates = Vec::new();
        for pod in self.directory.all().into_iter().filter(|pod| !spec::has_ended(pod) && !spec::is_deleted(pod)) {
            match self.measure(pod.clone(), shortage.resource).await {
                Ok(candidate) => candidates.extend(candidate),
                Err(error) => {
                    // Or a pod could hide what it wrote, and stop all evictions, with a tree that cannot be measured.
                    tracing::warn!(pod = spec::long_name(&pod), %error, "cannot measure a pod; it counts as the largest");
                    candidates.push(Candidate { pod, usage: u64::MAX, containers: Vec::new() });
                }
            }
        }
        ranking::rank(shortage.resource, &mut candidates);
        let Some(chosen) = candidates.iter().find(|candidate| !spec::is_critical(&candidate.pod)) else {
            tracing::warn!(resource = shortage.resource.name(), "no pod can be evicted");
            return Ok(());
        };
        let signal = match shortage.resource {
            Resource::Memory => "memory.available",
            Resource::Disk => "nodefs.available",
            Resource::Inodes => "nodefs.inodesFree",
            Resource::Pids => "pid.available",
        };
        self.evict(&chosen.pod, signal, message::of_eviction(chosen, shortage), grace).await;
        self.leaving = Some((spec::uid(&chosen.pod).to_owned(), Instant::now()));
        Ok(())
    }

    async fn hold_to_limits(&self) {
        for pod in self.directory.all() {
            if spec::has_ended(&pod) || spec::is_deleted(&pod) || spec::is_critical(&pod) {
                continue;
            }
            match self.broken_limit(&pod).await {
                Ok(Some(message)) => self.evict(&pod, OVER_LIMIT, message, GRACE).await,
                Ok(None) => {}
                Err(error) if error.downcast_ref().is_some_and(crate::untrusted::is_too_deep) => {
                    self.evict(
                        &pod,
                        OVER_LIMIT,
                        format!("Usage of local ephemeral storage cannot be measured: {error}. "),
                        GRACE,
                    )
                    .await;
                }
                Err(error) => tracing::warn!(pod = spec::long_name(&pod), %error, "cannot measure what a pod wrote"),
            }
        }
    }

    async fn evict(&self, pod: &Pod, signal: &str, message: String, grace: i64) {
        crate::metrics::EVICTIONS.inc(&[signal]);
        tracing::warn!(pod = spec::long_name(pod), message, "evicted");
        PodEvents::new(&self.context.recorder, pod).pod_warning(EVICTED, &message);
        let verdict = PodVerdict { reason: EVICTED.to_owned(), message, grace: Some(grace), refused: false };
        self.directory.send(spec::uid(pod), Message::Condemned(verdict)).await;
    }

    /// `None` for a pod of which nothing runs: it has nothing to give.
    async fn measure(&self, pod: Arc<Pod>, resource: Resource) -> Result<Option<Candidate>, BoxError> {
        let runtime = &self.context.runtime;
        let running = self.running(spec::uid(&pod)).await?;
        let Some(first) = running.first() else { return Ok(None) };
        let mut containers = Vec::with_capacity(running.len());
        for container in &running {
            let usage = match resource {
                Resource::Memory => runtime.usage(&container.id).map_or(0, |usage| usage.memory_working_set_bytes),
                Resource::Pids => runtime.usage(&container.id).map_or(0, |usage| usage.pids),
                Resource::Disk => runtime.space(container).await?.bytes,
                Resource::Inodes => runtime.space(container).await?.inodes,
            };
            containers.push((container.name.clone(), usage));
        }
        let of_pod = match resource {
            Resource::Memory | Resource::Pids => {
                let sandbox = runtime.sandbox(&first.sandbox_id).await?;
                let usage = sandbox.and_then(|sandbox| runtime.usage(&sandbox.cgroup_parent)).unwrap_or_default();
                if resource == Resource::Memory { usage.memory_working_set_bytes } else { usage.pids }
            }
            Resource::Disk | Resource::Inodes => {
                let volumes = self.volumes(&pod).await?;
                let shared = if resource == Resource::Disk { volumes.bytes } else { volumes.inodes };
                shared + containers.iter().map(|(_, usage)| usage).sum::<u64>()
            }
        };
        Ok(Some(Candidate { pod, usage: of_pod, containers }))
    }

    /// The emptyDirs that lie on the disk and the volumes that images declare, but not what drivers have mounted.
    async fn volumes(&self, pod: &Pod) -> Result<Space, BoxError> {
        let directory: PathBuf = state_file::directory(&self.context.node.root_dir, spec::uid(pod));
        // Containers can write to the pod's /etc/hosts and its like too (CVE-2020-8557).
        let mut own = ["containers", "etc-hosts", "hostname", "resolv.conf"].map(|name| directory.join(name)).to_vec();
        own.push(volumes::empty_dirs(&directory));
        let measure = move || own.iter().map(|part| Space::below(part)).sum::<std::io::Result<Space>>();
        Ok(crate::untrusted::blocking(measure).await??)
    }
}
