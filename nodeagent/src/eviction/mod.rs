//! Pods leave when the node runs short of memory, disk, inodes or process ids: one at a time, in
//! the kubelet's order and with its words. Before one goes for want of disk, everything goes that
//! nobody uses.

mod allocatable;
mod limits;
mod message;
mod pods;
mod ranking;
mod reclaim;
mod soft;
mod survey;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(crate) use allocatable::Enforcer;
use keelson_process::BoxError;
use nodeagent_host::machine::pressure::{Lasting, Level, Pressure, Resource};
use nodeagent_host::machine::thresholds::Thresholds;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_pods::state_file;
use nodeagent_resources::{events, spec, volumes};
use pods::Pods;
use ranking::Candidate;
pub use soft::Soft;
use survey::{Files, Finding, Source, Survey};
use tokio::sync::{Notify, watch};

use crate::images::collector::Collector;

const PERIOD: Duration = Duration::from_secs(10);
/// For this long nobody else has to go while one is on its way out. It also bounds the measuring of
/// a pod.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Seconds between the stop signal and the kill.
const GRACE: i64 = 1;
/// `keelson` keeps this file in the agent's directory while a rollout tries a change, which it
/// undoes if the node reports pressure.
const PROBATION: &str = "probation";
/// The file counts only for this long after the agent's start, in case that the rollout has hung.
const MAX_PROBATION: Duration = Duration::from_secs(180);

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

impl Evictor {
    /// Runs until the process stops. It can be called again after a panic.
    pub(crate) async fn keep(
        &mut self,
        mut enforcer: Option<&mut Enforcer>,
    ) -> Result<(), BoxError> {
        let (pods, began) = (self.pods(), Instant::now());
        let relieving = async {
            loop {
                let memory = enforcer
                    .as_mut()
                    .and_then(|enforcer| enforcer.sync(&self.context));
                let only_reports = began.elapsed() < MAX_PROBATION
                    && self.context.node.root_dir.join(PROBATION).exists();
                let synced = if only_reports {
                    self.report(memory).await
                } else {
                    self.sync(memory).await
                };
                if let Err(error) = synced {
                    tracing::warn!(%error, "cannot tell whether the node is short of anything, or relieve it");
                }
                tokio::time::sleep(PERIOD).await;
            }
        };
        tokio::select! {
            () = relieving => {}
            () = pods.hold_to_limits() => {}
            () = pods.context.process.shutdown.begun() => {}
        }
        Ok(())
    }

    fn pods(&self) -> Pods {
        Pods {
            context: self.context.clone(),
            directory: self.directory.clone(),
        }
    }

    /// Updates the node's conditions. Returns the shortages that have to be relieved, the most
    /// urgent first, each with the seconds that an evicted pod gets.
    fn evaluate(&mut self, survey: &Survey) -> Vec<(Finding, i64)> {
        let mut all = survey.findings(&self.thresholds);
        let mut urgent: Vec<_> = all.iter().map(|finding| (*finding, GRACE)).collect();
        for (findings, is_due) in self
            .soft
            .iter_mut()
            .map(|soft| soft.findings(survey, Instant::now()))
        {
            urgent.extend(
                findings
                    .iter()
                    .filter(|_| is_due)
                    .map(|finding| (*finding, self.soft_grace.max(GRACE))),
            );
            all.extend(findings);
        }
        urgent.sort_by_key(|(finding, _)| {
            (
                finding.source == Source::Logs,
                finding.shortage.resource != Resource::Memory,
            )
        });

        self.context
            .runtime
            .damage()
            .set_shortages(all.iter().map(|finding| survey.describe(finding)).collect());
        let shortages: Vec<_> = all.iter().map(|finding| finding.shortage).collect();
        let pressure = Pressure::of(&shortages);
        if pressure.disk {
            let lacks_inodes = shortages
                .iter()
                .any(|shortage| shortage.resource == Resource::Inodes);
            self.context
                .lacks_inodes
                .store(lacks_inodes, Ordering::Relaxed);
        }
        let now = self.lasting.evaluate(pressure, Instant::now());
        if self
            .pressure
            .send_if_modified(|known| std::mem::replace(known, now) != now)
        {
            self.changed.notify_one();
        }
        urgent
    }

    /// Updates the node's conditions, and removes nothing.
    pub(crate) async fn report(&mut self, pods: Option<Level>) -> Result<(), BoxError> {
        self.evaluate(&Survey::take(&self.context, pods).await?);
        Ok(())
    }

    /// `pods` is the memory of the pods' cgroup, if that has a limit.
    async fn sync(&mut self, pods: Option<Level>) -> Result<(), BoxError> {
        let survey = Survey::take(&self.context, pods).await?;
        let urgent = self.evaluate(&survey);
        let Some(&(finding, grace)) = urgent.first() else {
            return Ok(());
        };
        if self.is_one_leaving().await? {
            return Ok(());
        }
        let Finding { source, shortage } = finding;
        let resource = shortage.resource.name();
        tracing::warn!(
            resource,
            ?source,
            shortage.available,
            shortage.threshold,
            "the node is short of a resource"
        );
        let node = events::of_node(&self.context.node.name);
        self.context.recorder.warning(
            &node,
            "EvictionThresholdMet",
            format!("Attempting to reclaim {resource}"),
        );
        let sources = |all: Vec<(Finding, i64)>| {
            all.into_iter()
                .filter(|(one, _)| one.shortage.resource == shortage.resource)
                .map(|(one, _)| one.source)
        };
        let files = survey.files_on(sources(urgent));
        if matches!(shortage.resource, Resource::Disk | Resource::Inodes) {
            self.reclaim(files).await?;
            let survey = Survey::take(&self.context, pods).await?;
            if source == Source::Logs || !sources(self.evaluate(&survey)).any(|left| left == source)
            {
                return Ok(());
            }
            if files.volumes
                && self
                    .context
                    .provision
                    .reclaimable
                    .is_worth_waiting(Instant::now())
            {
                return Ok(());
            }
        }
        self.evict_one(&finding, files, grace).await
    }

    async fn is_one_leaving(&mut self) -> Result<bool, BoxError> {
        let Some((uid, since)) = &self.leaving else {
            return Ok(false);
        };
        let has_files =
            volumes::empty_dirs(&state_file::directory(&self.context.node.root_dir, uid)).exists();
        let is_there =
            since.elapsed() < TIMEOUT && (has_files || !self.pods().running(uid).await?.is_empty());
        if !is_there {
            self.leaving = None;
        }
        Ok(is_there)
    }

    async fn evict_one(
        &mut self,
        finding: &Finding,
        files: Files,
        grace: i64,
    ) -> Result<(), BoxError> {
        let (pods, shortage) = (self.pods(), &finding.shortage);
        let mut candidates = Vec::new();
        for pod in pods.active() {
            let measured =
                tokio::time::timeout(TIMEOUT, pods.measure(pod.clone(), shortage.resource, files))
                    .await;
            match measured.map_err(BoxError::from).flatten() {
                Ok(candidate) => candidates.extend(candidate),
                Err(error) => {
                    // While containerd itself is silent, the failure says nothing about this pod.
                    self.context.runtime.images().await?;
                    // Or a pod could hide what it wrote, and stop all evictions, with a tree that
                    // cannot be measured.
                    tracing::warn!(pod = spec::long_name(&pod), %error, "cannot measure a pod; it counts as the largest");
                    candidates.push(Candidate {
                        pod,
                        usage: u64::MAX,
                        containers: Vec::new(),
                    });
                }
            }
        }
        ranking::rank(shortage.resource, &mut candidates);
        let Some(chosen) = candidates
            .iter()
            .find(|candidate| !spec::is_critical(&candidate.pod))
        else {
            tracing::warn!(resource = shortage.resource.name(), "no pod can be evicted");
            return Ok(());
        };
        pods.evict(
            &chosen.pod,
            finding.signal(),
            message::of_eviction(chosen, shortage),
            grace,
        )
        .await;
        self.leaving = Some((spec::uid(&chosen.pod).to_owned(), Instant::now()));
        Ok(())
    }
}
