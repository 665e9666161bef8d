//! What happened to a pod on a node, as far as it can matter to pods that look at others.

use std::sync::Arc;

use super::PodInfo;

/// A pod came to a node, left one, or is seen otherwise than before. Never neither of both.
#[derive(Clone, Debug)]
pub struct PodChange {
    pub before: Option<Arc<PodInfo>>,
    pub after: Option<Arc<PodInfo>>,
}

impl PodChange {
    /// Nothing if no other pod can tell the difference: the binding of a pod that was counted
    /// already, or its status.
    pub(super) fn between(
        before: Option<Arc<PodInfo>>,
        after: Option<Arc<PodInfo>>,
    ) -> Option<PodChange> {
        let is_same = match (&before, &after) {
            (Some(before), Some(after)) => {
                before.labels() == after.labels()
                    && before.is_terminating() == after.is_terminating()
            }
            (None, None) => true,
            _ => false,
        };
        (!is_same).then_some(PodChange { before, after })
    }
}
