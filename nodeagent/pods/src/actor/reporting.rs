//! The pod's status, brought to the API server whenever it changes and nothing is on its way there
//! already.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use keelson_client::Patch;
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;
use nodeagent_resources::time::later;
use tokio_util::task::AbortOnDropHandle;

use super::{PodActor, Task};
use crate::memory::{ImageState, Operation};
use crate::message::{Done, Failure, Message};
use crate::status::{self, Inputs};
use crate::status_patch;

/// How long a container's status shows ErrImagePull before it changes to ImagePullBackOff.
const PULL_ERROR_DISPLAY_TIME: Duration = Duration::from_secs(3);
/// How long a status waits for the one that is about to supersede it. The kubelet takes as long to
/// notice an exit.
const COALESCING_TIME: SignedDuration = SignedDuration::from_secs(1);

impl PodActor {
    /// Returns true if the API server has the current status and no patch is in flight.
    pub(super) fn is_reported(&self) -> bool {
        !self.memory.is_running(&Operation::ReportStatus) && self.wanted == self.reported
    }

    /// Makes the status in the API the base of the next patch, if another writer has changed the
    /// agent's fields. The node controller does that when a node has been unreachable for long.
    pub(super) fn adopt_external_status(&mut self) {
        let is_news = keelson_client::is_later(spec::version(&self.pod), &self.reported_version);
        if !is_news || self.memory.is_running(&Operation::ReportStatus) {
            return;
        }
        let status = self.pod.status.clone().unwrap_or_default();
        if status_patch::patch(spec::uid(&self.pod), &status, &self.reported).is_some() {
            self.reported = status;
        }
    }

    /// Cancels any status report and starts over from the status in the API. Called when a static
    /// pod gets a new mirror pod.
    pub(super) fn reset_reported_status(&mut self) {
        self.cancel(&Operation::ReportStatus);
        self.memory.retries.remove(&Operation::ReportStatus);
        self.reported = self.pod.status.clone().unwrap_or_default();
        spec::version(&self.pod).clone_into(&mut self.reported_version);
    }

    /// Recomputes the pod's status and patches it in the API if it changed. While a patch is in
    /// flight or backing off, changes wait for the next.
    pub(super) fn report(&mut self, now: Timestamp) {
        self.update_status(now);
        // The devices of a pod that the API shows as ended are allocated to others, so their
        // drivers must have them back first.
        let has_ended = matches!(self.wanted.phase.as_deref(), Some("Succeeded" | "Failed"));
        if has_ended && self.context().devices.has_claims(spec::uid(&self.pod)) {
            return;
        }
        let silent =
            self.memory.gone_from_api || self.memory.deleted || self.wanted == self.reported;
        let waiting = self
            .memory
            .retries
            .get(&Operation::ReportStatus)
            .is_some_and(|backoff| backoff.until() > now);
        let held = self.factory.silent_until.is_some_and(|until| until > now)
            && !spec::is_deleted(&self.pod);
        if silent || waiting || held || self.memory.is_running(&Operation::ReportStatus) {
            return;
        }
        if self.is_about_to_change(has_ended)
            && *self.report_at.get_or_insert(later(now, COALESCING_TIME)) > now
        {
            return;
        }
        self.report_at = None;
        let Some(uid) = spec::api_uid(&self.pod) else {
            return;
        };
        let Some(patch) = status_patch::patch(uid, &self.reported, &self.wanted) else {
            self.reported = self.wanted.clone();
            return;
        };
        self.send_status(Patch::Strategic(patch), has_ended);
    }

    /// Returns true if a new pod still waits for its address, or an ended one for its sandbox to
    /// stop. The address itself never waits, because other nodes' NetworkPolicies need it before
    /// the pod connects.
    fn is_about_to_change(&self, has_ended: bool) -> bool {
        let is_new =
            !has_ended && self.reported.start_time.is_none() && self.wanted.pod_ip.is_none();
        // Its deletion raises the generation of an ended pod, and removes it from the API a moment
        // later.
        let is_vanishing = spec::has_ended(&self.pod)
            && self.pod.metadata.deletion_grace_period_seconds == Some(0);
        is_new || is_vanishing || self.memory.is_running(&Operation::StopSandbox)
    }

    /// Computes the pod's current status into `wanted`, and updates the metrics of pod starts and
    /// container terminations.
    fn update_status(&mut self, now: Timestamp) {
        let pending = self.factory.pending.lock().clone();
        let status = status::compute(Inputs {
            pod: &self.pod,
            seen: &self.seen,
            memory: &self.memory,
            held_back: &self.held_back,
            pending: pending.as_ref(),
            previous: &self.wanted,
            host_ips: &self.context().node.ips,
            now,
        });
        let is_running = |status: &k8s_openapi::api::core::v1::PodStatus| {
            status.phase.as_deref() == Some("Running")
        };
        if let Some(seen) = self
            .memory
            .durable
            .start_time
            .filter(|_| is_running(&status) && !is_running(&self.wanted))
        {
            nodeagent_host::metrics::POD_START.observe(&[], now.duration_since(seen).as_secs_f64());
        }
        nodeagent_host::metrics::terminations(&self.wanted, &status);
        self.wanted = status;
        let devices = &self.factory.context.devices;
        devices.show_health(&self.pod, &mut self.wanted);
    }

    /// Starts the operation that patches the pod's status. If the pod `has_ended`, its state file
    /// is flushed first.
    fn send_status(&mut self, patch: Patch, has_ended: bool) {
        let context = self.context().clone();
        let wanted = Box::new(self.wanted.clone());
        let namespace = spec::namespace(&self.pod).to_owned();
        let name = spec::name(&self.pod).to_owned();
        let span = keelson_client::trace::continued(&self.pod.metadata, || {
            keelson_process::traced!("report status", pod = format!("{namespace}/{name}"))
        });
        // A pod that the API shows as ended must not begin anew after a power cut.
        let saver = has_ended.then(|| self.saver.clone());
        let work = async move {
            if let Some(saver) = saver {
                saver.flush().await;
            }
            let _slot = context.reports.acquire().await;
            let pods = context.client.namespaced::<Pod>(&namespace);
            match pods.patch_status(&name, &patch).await {
                Ok(pod) => Ok(Done::Reported(wanted, pod.metadata.resource_version)),
                // The pod was deleted, or replaced by another of the same name, so there is nothing
                // to update.
                Err(error) if error.is_not_found() || error.is_conflict() => {
                    Ok(Done::Reported(wanted, None))
                }
                Err(error) => Err(Failure::new(format!(
                    "cannot report the pod's status: {error}"
                ))),
            }
        };
        self.spawn(
            Operation::ReportStatus,
            tracing::Instrument::instrument(work, span),
        );
    }

    /// Sets a timer that wakes the actor when the container's ErrImagePull is due to become
    /// ImagePullBackOff.
    pub(super) fn schedule_pull_backoff(&mut self, name: &str) {
        let link = self.factory.link.clone();
        let key = Operation::EnsureImage(name.to_owned());
        let handle = keelson_process::spawn_on(&self.context().tasks, async move {
            tokio::time::sleep(PULL_ERROR_DISPLAY_TIME).await;
            link.send(Message::Wake).await;
        });
        // This entry only keeps the timer alive. The planner does not see it as a running
        // operation.
        self.tasks.insert(
            key,
            Task {
                number: 0,
                _handle: AbortOnDropHandle::new(handle),
            },
        );
    }

    /// Changes ErrImagePull to ImagePullBackOff for pulls that failed at least
    /// [`PULL_ERROR_DISPLAY_TIME`] ago, and emits the events for that.
    pub(super) fn show_pull_backoff(&mut self, now: Timestamp) {
        let mut announced = Vec::new();
        for (name, image) in &mut self.memory.images {
            let ImageState::Failed {
                reason,
                backoff,
                retry: true,
            } = image
            else {
                continue;
            };
            let shown = Duration::try_from(now.duration_since(backoff.since)).unwrap_or_default()
                >= PULL_ERROR_DISPLAY_TIME;
            if shown && reason.reason == "ErrImagePull" {
                announced.push((name.clone(), reason.clone()));
                *reason = Reason::new("ImagePullBackOff", String::new());
            }
        }
        for (name, error) in announced {
            let Some((container, _)) = spec::find_any_container(&self.pod, &name) else {
                continue;
            };
            let image = container.image.clone().unwrap_or_default();
            let Reason { reason, message } = error;
            let text = format!("Back-off pulling image \"{image}\": {reason}: {message}");
            self.events.normal(
                &name,
                "BackOff",
                &format!("Back-off pulling image \"{image}\""),
            );
            self.events
                .warning(&name, "Failed", "Error: ImagePullBackOff");
            if let Some(ImageState::Failed { reason, .. }) = self.memory.images.get_mut(&name) {
                reason.message = text;
            }
        }
    }
}
