//! Admission of pods that ask for the devices of plugins. What the plugins say counts, not the
//! Node's status: that lags, and shows no devices while a plugin restarts.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use nodeagent_resources::devices;
use nodeagent_resources::events::Reason;

use super::Dispatcher;
use crate::admission;

impl Dispatcher {
    /// Returns a rejection if the pod requests more devices of a plugin than `others` leave
    /// available.
    pub(super) fn lacking_devices(&self, pod: &Pod, others: &[Arc<Pod>]) -> Option<Reason> {
        self.context
            .devices
            .supply()
            .into_iter()
            .find_map(|(resource, supply)| {
                let of_plugin = |pod: &Pod| {
                    if nodeagent_resources::spec::is_claimed(pod, &resource) {
                        0
                    } else {
                        admission::requested(pod, &resource)
                    }
                };
                let requested = Some(of_plugin(pod)).filter(|count| *count > 0)?;
                let used = others
                    .iter()
                    .map(|other| of_plugin(other))
                    .fold(0, i64::saturating_add);
                let available = supply.saturating_sub(used).max(0);
                (requested > available).then(|| {
                    devices::rejection(&devices::shortage(&resource, requested, available, supply))
                })
            })
    }

    /// Returns the Node without the device plugins' resources in `status.allocatable`. Admission
    /// checks these separately.
    pub(super) fn without_devices(&self, mut node: Arc<Node>) -> Arc<Node> {
        for resource in self.context.devices.supply().keys() {
            let status = Arc::make_mut(&mut node).status.get_or_insert_default();
            status.allocatable.get_or_insert_default().remove(resource);
        }
        node
    }

    /// Frees, in the background, the devices of pods that were deleted while the agent was down and
    /// whose state file is lost.
    pub(super) fn release_orphaned_devices(&self) {
        let store = self.pods.store();
        let is_known = |uid: &str| {
            self.entries.contains_key(uid)
                || store
                    .values()
                    .any(|pod| nodeagent_resources::spec::uid(pod) == uid)
        };
        for uid in self
            .context
            .devices
            .holders()
            .into_iter()
            .filter(|uid| !is_known(uid))
        {
            let devices = self.context.devices.clone();
            keelson_process::spawn_on(&self.context.tasks, async move {
                if let Err(error) = devices.release(&uid).await {
                    tracing::warn!(
                        uid,
                        error,
                        "cannot free the devices of a deleted pod before the agent's next start"
                    );
                }
            });
        }
    }
}
