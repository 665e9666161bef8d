//! The pod's status, brought to the API server whenever it changes and nothing is on its way there already.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::Patch;
use tokio_util::task::AbortOnDropHandle;

use super::super::memory::{ImageState, Operation};
use super::super::message::{Done, Failure, Message};
use super::super::status::{self, Inputs};
use super::super::status_patch;
use super::{PodActor, Task};
use crate::events::Reason;
use crate::spec;

/// How long a failed pull shows its error before it shows that it waits.
const ERROR_SHOWN: Duration = Duration::from_secs(3);

impl PodActor {
    pub(super) fn is_reported(&self) -> bool {
        !self.memory.is_running(&Operation::ReportStatus) && self.wanted == self.reported
    }

    /// Others may write over the agent's part of the status, as the node controller does when it has not heard of the node
    /// for long. What they wrote is what the next report is compared with.
    pub(super) fn heed_others_status(&mut self) {
        let is_news = keelson_client::is_later(spec::version(&self.pod), &self.reported_version);
        if !is_news || self.memory.is_running(&Operation::ReportStatus) {
            return;
        }
        let status = self.pod.status.clone().unwrap_or_default();
        if status_patch::patch(spec::uid(&self.pod), &status, &self.reported).is_some() {
            self.reported = status;
        }
    }

    /// A static pod has another mirror, which has heard nothing of what was told to the one before.
    pub(super) fn report_anew(&mut self) {
        self.give_up(&Operation::ReportStatus);
        self.memory.retries.remove(&Operation::ReportStatus);
        self.reported = self.pod.status.clone().unwrap_or_default();
        spec::version(&self.pod).clone_into(&mut self.reported_version);
    }

    /// Computes the status anew and sends it on its way. What changes meanwhile goes with the next patch.
    pub(super) fn report(&mut self, now: Timestamp) {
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
        let is_running = |status: &k8s_openapi::api::core::v1::PodStatus| status.phase.as_deref() == Some("Running");
        if let Some(seen) = self.memory.durable.start_time.filter(|_| is_running(&status) && !is_running(&self.wanted))
        {
            crate::metrics::POD_START.observe(&[], now.duration_since(seen).as_secs_f64());
        }
        crate::metrics::terminations(&self.wanted, &status);
        self.wanted = status;
        let devices = &self.factory.context.devices;
        devices.show_health(spec::uid(&self.pod), &mut self.wanted);
        // The devices of a pod that the API shows as ended are allocated to others, so their drivers must have them back first.
        let has_ended = matches!(self.wanted.phase.as_deref(), Some("Succeeded" | "Failed"));
        if has_ended && devices.has_claims(spec::uid(&self.pod)) {
            return;
        }
        let silent = self.memory.gone_from_api || self.memory.deleted || self.wanted == self.reported;
        let waiting = self.memory.retries.get(&Operation::ReportStatus).is_some_and(|backoff| backoff.until() > now);
        let held = self.factory.silent_until.is_some_and(|until| until > now) && !spec::is_deleted(&self.pod);
        if silent || waiting || held || self.memory.is_running(&Operation::ReportStatus) {
            return;
        }
        let Some(uid) = spec::api_uid(&self.pod) else { return };
        let Some(patch) = status_patch::patch(uid, &self.reported, &self.wanted) else {
            self.reported = self.wanted.clone();
            return;
        };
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
            match pods.patch_status(&name, &Patch::Strategic(patch)).await {
                Ok(pod) => Ok(Done::Reported(wanted, pod.metadata.resource_version)),
                // The pod is gone, or another one has its name: there is nobody to tell.
                Err(error) if error.is_not_found() || error.is_conflict() => Ok(Done::Reported(wanted, None)),
                Err(error) => Err(Failure::new(format!("cannot report the pod's status: {error}"))),
            }
        };
        self.spawn(Operation::ReportStatus, tracing::Instrument::instrument(work, span));
    }

    /// After a while the failed pull of an image shows as what it is from then on: a wait.
    pub(super) fn schedule_pull_backoff(&mut self, name: &str) {
        let link = self.factory.link.clone();
        let key = Operation::EnsureImage(name.to_owned());
        let handle = self.context().tasks.spawn(async move {
            tokio::time::sleep(ERROR_SHOWN).await;
            link.send(Message::Wake).await;
        });
        // Not an operation of the planner's: it only holds the timer.
        self.tasks.insert(key, Task { number: 0, _handle: AbortOnDropHandle::new(handle) });
    }

    /// Failed pulls that have shown their error long enough.
    pub(super) fn show_pull_backoff(&mut self, now: Timestamp) {
        let mut announced = Vec::new();
        for (name, image) in &mut self.memory.images {
            let ImageState::Failed { reason, backoff, retry: true } = image else { continue };
            let shown = Duration::try_from(now.duration_since(backoff.since)).unwrap_or_default() >= ERROR_SHOWN;
            if shown && reason.reason == "ErrImagePull" {
                announced.push((name.clone(), reason.clone()));
                *reason = Reason::new("ImagePullBackOff", String::new());
            }
        }
        for (name, error) in announced {
            let Some((container, _)) = spec::find_any_container(&self.pod, &name) else { continue };
            let image = container.image.clone().unwrap_or_default();
            let Reason { reason, message } = error;
            let text = format!("Back-off pulling image \"{image}\": {reason}: {message}");
            self.events.normal(&name, "BackOff", &format!("Back-off pulling image \"{image}\""));
            self.events.warning(&name, "Failed", "Error: ImagePullBackOff");
            if let Some(ImageState::Failed { reason, .. }) = self.memory.images.get_mut(&name) {
                reason.message = text;
            }
        }
    }
}
