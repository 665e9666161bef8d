//! How an agent puts a pod under its node's lease, and takes it out again.
//!
//! The node's guard watches a pod for as long as the pod's condition may say that it is bound to a
//! lease. The agent writes the condition, and the controller deletes the pod, only at the
//! resourceVersion on which each has based its decision.

use crate::LeaseId;

/// Whether a pod runs under a lease, according to its condition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Binding {
    Undecided,
    Unfenced,
    Bound(LeaseId),
}

impl Binding {
    /// Parses the reason of the pod's condition, which is `None` if the pod has no such condition.
    pub fn of(reason: Option<&str>) -> Binding {
        let parse = |reason: &str| {
            let (cluster, epoch) = reason.strip_prefix("Lease_")?.split_once('_')?;
            Some(LeaseId {
                cluster: u64::from_str_radix(cluster, 16).ok()?,
                epoch: epoch.parse().ok()?,
            })
        };
        reason.map_or(Binding::Undecided, |reason| {
            parse(reason).map_or(Binding::Unfenced, Binding::Bound)
        })
    }

    pub fn lease(self) -> Option<LeaseId> {
        if let Binding::Bound(id) = self {
            Some(id)
        } else {
            None
        }
    }

    pub fn reason(id: LeaseId) -> String {
        format!("Lease_{:x}_{}", id.cluster, id.epoch)
    }
}

/// Returns how a node's fence names a pod. The UID alone would still match a pod that was released
/// and then bound to a later lease.
pub fn fence_key(uid: impl std::fmt::Display, id: LeaseId) -> String {
    format!("{uid}/{}", Binding::reason(id))
}

pub struct Inputs {
    pub binding: Binding,
    /// Whether the pod asks for fencing and the cluster has the voters for it, or `None` while
    /// those are unknown.
    pub is_wanted: Option<bool>,
    /// The lease under which the guard has been told to keep the pod.
    pub ordered: Option<LeaseId>,
    /// The lease under which the guard has confirmed that it keeps the pod.
    pub guarded: Option<LeaseId>,
    /// The lease that the node holds now.
    pub held: Option<LeaseId>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Wait,
    /// Tell the guard to keep the pod under this lease.
    Guard(LeaseId),
    /// Write the lease into the pod's condition.
    Bind(LeaseId),
    /// Write into the condition that the pod is not fenced, and only after that release the pod
    /// from the guard.
    Unbind,
    /// Containers may start, while the node holds this lease.
    RunUnder(LeaseId),
    RunUnfenced,
}

pub fn plan(
    Inputs {
        binding,
        is_wanted,
        ordered,
        guarded,
        held,
    }: Inputs,
) -> Step {
    if is_wanted == Some(false) {
        // While the guard has the pod, a write may have bound it that the agent has not seen yet.
        return if binding == Binding::Unfenced && ordered.is_none() {
            Step::RunUnfenced
        } else {
            Step::Unbind
        };
    }
    // A pod never changes to a later lease: one whose lease is revoked is replaced.
    let (id, next): (_, fn(LeaseId) -> Step) = match (binding, ordered.or(held)) {
        (Binding::Bound(id), _) => (id, Step::RunUnder),
        (_, Some(id)) if is_wanted.is_some() => (id, Step::Bind),
        _ => return Step::Wait,
    };
    if ordered != Some(id) {
        return Step::Guard(id);
    }
    if guarded == Some(id) {
        next(id)
    } else {
        Step::Wait
    }
}
