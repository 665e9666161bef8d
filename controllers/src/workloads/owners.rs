//! Objects that control pods: which of them a change concerns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::framework::expectations::Expectations;
use crate::framework::{Shared, follow};
use crate::objects::{Pod, meta, pods};

/// A kind that controls pods.
pub trait Workload: Shared {
    fn selector(&self) -> Option<&LabelSelector>;

    /// Whether a pod with these labels could be one of its own.
    fn fits(&self, labels: Option<&BTreeMap<String, String>>) -> bool {
        self.selector()
            .is_some_and(|selector| meta::selects(selector, labels))
    }

    /// How long a pod has to be ready before it counts.
    fn min_ready_seconds(&self) -> i32 {
        0
    }
}

/// Queues every owner that changed; what was expected for one that is gone is forgotten.
pub async fn follow_owners<O: Workload>(
    owners: Informer<O>,
    queue: WorkQueue<ObjectKey>,
    expectations: Arc<Expectations>,
) {
    let mut changes = owners.subscribe();
    while let Some(event) = changes.next().await {
        let (gone, key) = match event {
            Event::Applied { old, new } => {
                (old.is_some_and(|old| old.uid() != new.uid()), new.key())
            }
            Event::Deleted(owner) => (true, owner.key()),
            Event::Resync => {
                follow::all(&owners, &queue);
                continue;
            }
        };
        if gone {
            expectations.forget(&key.to_string());
        }
        queue.add(key);
    }
}

/// Queues the owner of every pod that changed, and those who may want one that nobody controls.
pub async fn follow_pods<O: Workload>(
    pods: Informer<Pod>,
    owners: Informer<O>,
    queue: WorkQueue<ObjectKey>,
    expectations: Arc<Expectations>,
) {
    let known = owners.clone();
    let mut changes = pods
        .subscribe_to(move |pod| may_concern::<O>(pod, |namespace| known.has_any_in(namespace)));
    let follower = Follower {
        owners,
        queue,
        expectations,
    };
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { old, new } => follower.applied(old.as_deref(), &new),
            Event::Deleted(pod) => follower.deleted(&pod),
            Event::Resync => follow::all(&follower.owners, &follower.queue),
        }
    }
}

/// Whether an owner of this kind controls the pod, or might adopt it.
fn may_concern<O: Workload>(pod: &Pod, has_owners: impl FnOnce(&str) -> bool) -> bool {
    match meta::controller_of(&pod.metadata) {
        Some(controller) => controller.kind == O::KIND,
        None => has_owners(meta::namespace(&pod.metadata)),
    }
}

struct Follower<O> {
    owners: Informer<O>,
    queue: WorkQueue<ObjectKey>,
    expectations: Arc<Expectations>,
}

impl<O: Workload> Follower<O> {
    fn applied(&self, old: Option<&Pod>, new: &Pod) {
        let owner = self.owner(new);
        if old.is_none()
            && let Some(owner) = &owner
        {
            self.expectations
                .creations_observed(&owner.key().to_string(), 1);
        }
        // A pod on its way out is as good as deleted: it is replaced at once.
        if new.metadata.deletion_timestamp.is_some() {
            self.deleted(new);
            return;
        }
        if let Some(former) = old.and_then(|old| self.owner(old))
            && owner
                .as_ref()
                .is_none_or(|owner| owner.uid() != former.uid())
        {
            self.queue.add(former.key());
        }
        let Some(owner) = owner else {
            self.offer(new);
            return;
        };
        self.queue.add(owner.key());
        let became_ready = pods::is_ready(new) && !old.is_some_and(pods::is_ready);
        if became_ready && owner.min_ready_seconds() > 0 {
            let seconds = u64::try_from(owner.min_ready_seconds()).unwrap_or(0) + 1;
            self.queue
                .add_after(owner.key(), Duration::from_secs(seconds));
        }
    }

    fn deleted(&self, pod: &Pod) {
        if let Some(owner) = self.owner(pod) {
            self.expectations
                .deletion_observed(&owner.key().to_string(), meta::uid(&pod.metadata));
            self.queue.add(owner.key());
        }
    }

    /// The object that controls the pod, if it is the very one that the pod names.
    fn owner(&self, pod: &Pod) -> Option<Arc<O>> {
        let reference = meta::controller_of(&pod.metadata).filter(|owner| owner.kind == O::KIND)?;
        let owner = self
            .owners
            .get(meta::namespace(&pod.metadata), &reference.name)?;
        (owner.uid() == reference.uid).then_some(owner)
    }

    /// A pod that nobody controls may fit an owner, or several, of which one will win.
    fn offer(&self, pod: &Pod) {
        if meta::controller_of(&pod.metadata).is_some() || pod.metadata.labels.is_none() {
            return;
        }
        for owner in self
            .owners
            .store()
            .namespace(meta::namespace(&pod.metadata))
        {
            if owner.fits(pod.metadata.labels.as_ref()) {
                self.queue.add(owner.key());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::{DaemonSet, ReplicaSet, StatefulSet};
    use k8s_openapi::api::batch::v1::Job;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_wakes_only_the_controllers_that_have_it_or_might_adopt_it() {
        let woken = |owners: serde_json::Value, has_owners: bool| {
            let pod: Pod = serde_json::from_value(json!({"metadata": {"ownerReferences": owners}}))
                .expect("a pod");
            let has_owners = |_: &str| has_owners;
            [
                may_concern::<ReplicaSet>(&pod, has_owners),
                may_concern::<StatefulSet>(&pod, has_owners),
                may_concern::<DaemonSet>(&pod, has_owners),
                may_concern::<Job>(&pod, has_owners),
            ]
        };
        let of_job = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "u", "controller": true}]);
        assert_eq!(woken(of_job.clone(), true), [false, false, false, true]);
        assert_eq!(
            woken(of_job, false),
            [false, false, false, true],
            "its Job may not be in the cache yet"
        );
        assert_eq!(woken(json!([]), false), [false; 4]);
        assert_eq!(woken(json!([]), true), [true; 4]);
    }
}
