//! Keeps a pod with fast failover from starting anything, unless it is bound to a lease that its
//! node holds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use keelson_fencing::LeaseId;
use keelson_fencing::binding::Binding;
use keelson_fencing::holder::Lease;
use keelson_objects::fencing::{CONDITION, REQUEST};
use nodeagent_resources::spec;
use nodeagent_volumes::kernel::boot_time;
use parking_lot::Mutex;
use tokio::sync::watch;

/// After this the pod gets an event, and tries again.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct LeaseGate {
    pub admissions: watch::Sender<Admissions>,
    /// The pods that have been handed to the guard, until they end. A slow start may know a pod
    /// from before it asked for that.
    pub guarded: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
pub struct Admissions {
    /// The pods that may start, by UID, each with its lease if it needs one.
    pub pods: BTreeMap<String, Option<LeaseId>>,
    pub lease: Lease,
    /// Why the others may not.
    pub obstacle: String,
}

impl LeaseGate {
    /// Waits a while for the pod to be admitted.
    pub async fn pass(&self, pod: &Pod) -> Result<(), String> {
        let _ = tokio::time::timeout(
            TIMEOUT,
            self.admissions
                .subscribe()
                .wait_for(|now| self.admits(now, pod)),
        )
        .await;
        self.check(pod)
    }

    /// Fails unless the pod may run at this moment. The guard kills what is in the pod's cgroup by
    /// now, once that changes.
    pub fn check(&self, pod: &Pod) -> Result<(), String> {
        let now = self.admissions.borrow();
        if self.admits(&now, pod) {
            return Ok(());
        }
        Err(format!(
            "with {REQUEST}, the pod runs only under its node's lease. {}",
            now.obstacle
        ))
    }

    fn admits(&self, now: &Admissions, pod: &Pod) -> bool {
        if !is_of_concern(pod) && !self.guarded.lock().contains(spec::uid(pod)) {
            return true;
        }
        now.pods
            .get(spec::uid(pod))
            .is_some_and(|id| id.is_none_or(|id| now.lease.covers(id, boot_time())))
    }
}

/// A static pod has no object that the cluster could replace.
pub fn is_of_concern(pod: &Pod) -> bool {
    (spec::annotation(pod, REQUEST).is_some() || binding(pod) != Binding::Undecided)
        && !spec::is_static(pod)
        && !spec::is_mirror(pod)
}

pub fn binding(pod: &Pod) -> Binding {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    Binding::of(
        conditions
            .find(|it| it.type_ == CONDITION)
            .and_then(|it| it.reason.as_deref()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_from_before_the_pod_was_guarded_needs_admission_too() {
        let (gate, mut pod) = (LeaseGate::default(), Pod::default());
        pod.metadata.uid = Some("uid".to_owned());
        assert_eq!(gate.check(&pod), Ok(()));
        gate.guarded.lock().insert("uid".to_owned());
        assert!(gate.check(&pod).is_err());
        for (lease, may_run) in [
            (
                Some(LeaseId {
                    cluster: 1,
                    epoch: 1,
                }),
                false,
            ),
            (None, true),
        ] {
            gate.admissions
                .send_modify(|now| now.pods = [("uid".to_owned(), lease)].into());
            assert_eq!(gate.check(&pod).is_ok(), may_run);
        }
    }
}
