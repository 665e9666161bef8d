//! Keeps the cluster informed of the node: registration, Lease, status.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerImage, Node, NodeCondition, NodeStatus};
use keelson_client::informer::Informer;
use keelson_process::health::HealthCheck;
use keelson_process::{Backoff, BoxError};
use keelson_volumes::storage::damage;
use nodeagent_pods::context::Context;
use nodeagent_resources::events;
use tokio::sync::Notify;

use super::conditions::{self, Findings};
use super::lease;
use super::object::{Description, keep_others_resources, status_patch};

/// An unchanged status is reported again after this long.
const REPORT_EVERY: Duration = Duration::from_secs(300);
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// Images that the status lists at most (`--node-status-max-images` of the kubelet).
const MAX_IMAGES: usize = 50;

/// The node as the API server has it.
struct Known {
    uid: String,
    status: NodeStatus,
    version: String,
    /// The watch has shown it.
    was_shown: bool,
    /// The API server says that there is no such node.
    is_missing: bool,
}

impl From<Node> for Known {
    fn from(node: Node) -> Self {
        Known {
            uid: node.metadata.uid.unwrap_or_default(),
            status: node.status.unwrap_or_default(),
            version: node.metadata.resource_version.unwrap_or_default(),
            was_shown: false,
            is_missing: false,
        }
    }
}

pub struct Heartbeat {
    pub context: Context,
    pub nodes: Informer<Node>,
    pub description: Description,
    pub period: Duration,
    /// Something of the node changed: report it now.
    pub changed: Arc<Notify>,
    pub registered: HealthCheck,
}

impl Heartbeat {
    /// Runs until the process stops. It can be called again after a panic.
    pub(crate) async fn keep(&self) -> Result<(), BoxError> {
        let Some(node) = self.register().await else {
            return Ok(());
        };
        self.registered.set_ok();
        self.announce("Starting", "Starting kubelet.");
        let mut known = Known::from(node);
        let mut reported_at = None;
        let mut ticks = tokio::time::interval(self.period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let beat = tokio::select! {
                _ = ticks.tick() => true,
                () = self.changed.notified() => false,
                () = self.context.runtime.damage().changed() => false,
                () = self.context.devices.capacity_changed() => false,
                () = self.context.process.shutdown.begun() => return Ok(()),
            };
            let gone = self.is_gone(&mut known, beat);
            if gone {
                // It comes back at once, as the kubelet's would after a restart.
                let Some(node) = self.register().await else {
                    return Ok(());
                };
                known = Known::from(node);
                reported_at = None;
            }
            if (beat || gone)
                && let Err(error) =
                    lease::renew(&self.context.client, &self.description.name, &known.uid).await
            {
                tracing::warn!(%error, "cannot renew the node's lease");
            }
            for (reason, message) in self.context.runtime.damage().take_events() {
                self.context.recorder.warning(
                    &events::of_node(&self.description.name),
                    reason,
                    message,
                );
            }
            self.heed_others(&mut known);
            match self.report(&mut known, reported_at).await {
                Ok(true) => reported_at = Some(Instant::now()),
                Ok(false) => {}
                Err(error) if error.is_not_found() => {
                    known.is_missing = true;
                    self.changed.notify_one();
                }
                Err(error) => tracing::warn!(%error, "cannot report the node's status"),
            }
        }
    }

    /// Tries until the API server takes it; `None` when the process stops before.
    async fn register(&self) -> Option<Node> {
        let mut retry = RETRY;
        loop {
            let status = self.status(&[]).await;
            match self
                .description
                .register(&self.context.cloud, &self.context.client, status)
                .await
            {
                Ok(node) => {
                    tracing::info!(node = self.description.name, "registered");
                    return Some(node);
                }
                Err(error) => tracing::warn!(%error, "cannot register the node yet"),
            }
            tokio::select! {
                () = tokio::time::sleep(retry.fail()) => {}
                () = self.context.process.shutdown.begun() => return None,
            }
        }
    }

    /// Somebody deleted the node's object, or made another in its place.
    fn is_gone(&self, known: &mut Known, beat: bool) -> bool {
        if known.is_missing || !self.nodes.has_synced() {
            return known.is_missing;
        }
        match self.nodes.get("", &self.description.name) {
            Some(node) if node.metadata.uid.as_deref() == Some(&known.uid) => {
                known.was_shown = true;
                false
            }
            Some(node) => keelson_client::is_later(
                node.metadata
                    .resource_version
                    .as_deref()
                    .unwrap_or_default(),
                &known.version,
            ),
            // The watch may not have come to a node that was registered a moment ago.
            None => known.was_shown || beat,
        }
    }

    /// Others may have written over the node's status: the node controller does when it has not
    /// heard of the node for long.
    fn heed_others(&self, known: &mut Known) {
        let Some(node) = self.nodes.get("", &self.description.name) else {
            return;
        };
        let version = node
            .metadata
            .resource_version
            .as_deref()
            .unwrap_or_default();
        if keelson_client::is_later(version, &known.version) {
            let NodeStatus {
                conditions,
                capacity,
                allocatable,
                ..
            } = node.status.clone().unwrap_or_default();
            known.status = NodeStatus {
                conditions,
                capacity,
                allocatable,
                ..std::mem::take(&mut known.status)
            };
            known.version = version.to_owned();
        }
    }

    /// Reports what changed, or everything that ages if it is time. True if something was sent.
    async fn report(
        &self,
        known: &mut Known,
        reported_at: Option<Instant>,
    ) -> Result<bool, keelson_client::Error> {
        let before = known.status.conditions.clone().unwrap_or_default();
        let mut wanted = self.status(&before).await;
        self.context
            .devices
            .show_capacity(&known.status, &mut wanted);
        self.context.cloud.set_addresses(&known.status, &mut wanted);
        keep_others_resources(&known.status, &mut wanted);
        let now = wanted.conditions.clone().unwrap_or_default();
        let aged = reported_at.is_none_or(|at| at.elapsed() >= REPORT_EVERY);
        if !aged && conditions::say_the_same(&owned(&before), &now) {
            // Nothing but the time would change.
            wanted.conditions.clone_from(&known.status.conditions);
        }
        let Some(patch) = status_patch(&known.status, &wanted) else {
            return Ok(false);
        };
        let node = self
            .context
            .client
            .all::<Node>()
            .patch_status(&self.description.name, &patch)
            .await?;
        for reason in conditions::news(&before, &now) {
            self.announce(
                reason,
                &format!("Node {} status is now: {reason}", self.description.name),
            );
        }
        *known = Known::from(node);
        Ok(true)
    }

    async fn status(&self, previous: &[NodeCondition]) -> NodeStatus {
        let runtime = &self.context.runtime;
        let images = runtime.images().await;
        let findings = Findings {
            is_shutting_down: self.context.is_shutting_down(),
            pressure: *self.context.pressure.borrow(),
            runtime: runtime
                .damage()
                .check_disk()
                .await
                .and(images.as_ref().map(drop).map_err(ToString::to_string)),
            network: runtime.network_ready().await,
        };
        let mut conditions = conditions::conditions(&findings, previous, Timestamp::now());
        if self
            .context
            .lacks_inodes
            .load(std::sync::atomic::Ordering::Relaxed)
        {
            conditions::name_inodes(&mut conditions);
        }
        conditions.extend(runtime.damage().conditions(previous, Timestamp::now()));
        NodeStatus {
            conditions: Some(conditions),
            images: Some(list_images(images.unwrap_or_default())),
            runtime_handlers: Some(super::object::handlers(
                runtime.handler_names(),
                &self.context.default_runtime,
            )),
            ..self.description.status()
        }
    }

    fn announce(&self, reason: &str, message: &str) {
        self.context
            .recorder
            .normal(&events::of_node(&self.description.name), reason, message);
    }
}

/// The conditions that this agent writes.
fn owned(all: &[NodeCondition]) -> Vec<NodeCondition> {
    let kinds = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];
    let kinds = kinds
        .into_iter()
        .chain(damage::CONDITIONS.map(|(kind, _)| kind));
    kinds
        .filter_map(|kind| all.iter().find(|condition| condition.type_ == kind))
        .cloned()
        .collect()
}

/// The largest images first, as upstream lists them.
fn list_images(mut images: Vec<nodeagent_runtime::Image>) -> Vec<ContainerImage> {
    images.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.names.cmp(&b.names)));
    images.dedup_by(|a, b| a.names == b.names);
    let listed = images
        .into_iter()
        .take(MAX_IMAGES)
        .map(|image| ContainerImage {
            names: Some(image.names),
            size_bytes: i64::try_from(image.size).ok(),
        });
    listed.collect()
}
