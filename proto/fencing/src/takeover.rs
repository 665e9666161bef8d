//! What the controller does about one node: revoke its lease, have its pods' traffic refused, wait,
//! and replace the pods.

use std::time::Duration;

use crate::binding::Binding;
use crate::survey::{Standing, Survey};
use crate::{EXPIRY, RESET_WAIT};

/// The other nodes get this long to refuse a pod's traffic, before the pod can have a successor.
pub const PROPAGATION: Duration = Duration::from_secs(2);

/// The stage that a node's fence has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Revoked,
    Stopped,
    Reset,
}

pub struct Node<'a> {
    pub name: &'a str,
    /// The stage of the node's fence, and for how long this controller has seen the fence as it is.
    pub fence: Option<(Stage, Duration)>,
    /// The agent has been silent for long. Its guard may still renew the lease, as on a machine
    /// that has lost its disk.
    pub is_abandoned: bool,
    pub has_watchdog: bool,
    /// True if the survey was requested after the controller had seen pods under these leases.
    /// Before its first such pod a node renews no lease, so an earlier survey shows a silence that
    /// means nothing.
    pub is_survey_later: bool,
}

/// A pod that has not ended.
pub struct Pod {
    pub binding: Binding,
    /// The node's fence names the pod.
    pub is_listed: bool,
    /// The pod asks for fencing, has never started, and would no longer be scheduled to the node.
    pub is_stranded: bool,
    /// The pod's volume would not fail over after a late fence, so that its successor could not
    /// start.
    pub is_irreplaceable: bool,
}

/// An action of the controller. It names pods by their indexes in the argument of [`plan`].
#[derive(Debug, PartialEq)]
pub enum Step {
    Revoke {
        epoch: i64,
    },
    /// Write the node's fence, and add these pods to it.
    Fence {
        stage: Stage,
        pods: Vec<usize>,
    },
    /// Delete the pod by force, unless it has changed.
    Replace(usize),
}

pub fn plan(survey: &Survey<'_>, node: &Node<'_>, pods: &[Pod]) -> Vec<Step> {
    let mut steps = Vec::from_iter(revocation(survey, node, pods));
    let (mut unlisted, mut revoked, mut expired) = (Vec::new(), 0, Vec::new());
    for (index, pod) in pods.iter().enumerate() {
        match pod.binding {
            Binding::Bound(id) => match survey.standing(node.name, id) {
                Some(Standing::Revoked | Standing::Expired) if !pod.is_listed => {
                    unlisted.push(index)
                }
                Some(Standing::Expired) => expired.push(index),
                _ => revoked += usize::from(pod.is_listed),
            },
            Binding::Undecided if pod.is_stranded => steps.push(Step::Replace(index)),
            Binding::Undecided | Binding::Unfenced => {}
        }
    }
    let advance = |stage| Step::Fence {
        stage,
        pods: Vec::new(),
    };
    match node.fence {
        _ if !unlisted.is_empty() => steps.push(Step::Fence {
            stage: Stage::Revoked,
            pods: unlisted,
        }),
        Some((Stage::Revoked, age)) => {
            // If somebody has deleted the pods, their lease is unknown. It was revoked before the
            // fence was written.
            let wait = if expired.is_empty() {
                EXPIRY
            } else {
                PROPAGATION
            };
            steps.extend((revoked == 0 && age >= wait).then(|| advance(Stage::Stopped)));
        }
        Some((stage, age)) => {
            steps.extend(expired.into_iter().map(Step::Replace));
            let is_reset = stage == Stage::Stopped && node.has_watchdog && age >= RESET_WAIT;
            steps.extend(is_reset.then(|| advance(Stage::Reset)));
        }
        None => {}
    }
    steps
}

fn revocation(survey: &Survey<'_>, node: &Node<'_>, pods: &[Pod]) -> Option<Step> {
    let lease = survey.lease(node.name)?;
    let has_pods = pods.iter().any(|pod| pod.binding == Binding::Bound(lease));
    let gains = has_pods
        && !pods
            .iter()
            .any(|pod| pod.binding == Binding::Bound(lease) && pod.is_irreplaceable);
    let is_due = match survey.standing(node.name, lease)? {
        // Revoking a current lease resets a machine that has a watchdog, so there the decision must
        // not depend on the pods.
        Standing::Current => node.is_abandoned && (gains || node.has_watchdog),
        _ => has_pods && node.is_survey_later,
    };
    is_due.then_some(Step::Revoke { epoch: lease.epoch })
}
