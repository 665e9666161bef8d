//! Keeps a pod with fast failover from starting anything, unless it is bound to a lease that its node holds.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use keelson_fencing::LeaseId;
use keelson_fencing::binding::Binding;
use keelson_fencing::holder::Lease;
use keelson_objects::fencing::{CONDITION, REQUEST};
use nodeagent_volumes::kernel::boot_time;
use tokio::sync::watch;

use crate::spec;

/// After this the pod gets an event, and tries again.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct LeaseGate(pub watch::Sender<Admissions>);

#[derive(Default)]
pub struct Admissions {
    /// The pods that may start, by UID, each with its lease if it needs one.
    pub pods: BTreeMap<String, Option<LeaseId>>,
    pub lease: Lease,
    /// Why the others may not.
    pub obstacle: String,
}

impl LeaseGate {
    pub async fn pass(&self, pod: &Pod) -> Result<(), String> {
        if !is_of_concern(pod) {
            return Ok(());
        }
        let is_admitted = |now: &Admissions| {
            now.pods.get(spec::uid(pod)).is_some_and(|id| id.is_none_or(|id| now.lease.covers(id, boot_time())))
        };
        if tokio::time::timeout(TIMEOUT, self.0.subscribe().wait_for(is_admitted)).await.is_ok() {
            return Ok(());
        }
        Err(format!("with {REQUEST}, the pod runs only under its node's lease. {}", self.0.borrow().obstacle))
    }
}

/// A static pod has no object that the cluster could replace.
pub fn is_of_concern(pod: &Pod) -> bool {
    (spec::annotation(pod, REQUEST).is_some() || binding(pod) != Binding::Undecided)
        && !spec::is_static(pod)
        && !spec::is_mirror(pod)
}

pub fn binding(pod: &Pod) -> Binding {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    Binding::of(conditions.find(|it| it.type_ == CONDITION).and_then(|it| it.reason.as_deref()))
}
