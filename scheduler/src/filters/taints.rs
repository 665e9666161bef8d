//! Taints keep pods away that do not tolerate them.

use k8s_openapi::api::core::v1::{Taint, Toleration};
use keelson_client::placement;

use super::{Plugin, Verdict, refuse};
use crate::cluster::{NodeInfo, PodInfo};

/// Rejects a node that has a `NoSchedule` or `NoExecute` taint which the pod does not tolerate.
pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
    let repels = |taint: &&Taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute");
    match node
        .taints()
        .iter()
        .filter(repels)
        .any(|taint| !tolerates(tolerations, taint))
    {
        true => refuse!(
            Plugin::TaintToleration,
            "node(s) had untolerated taint(s)",
            false
        ),
        false => Ok(()),
    }
}

/// Whether one of the tolerations covers the taint.
pub fn tolerates(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations
        .iter()
        .any(|toleration| placement::tolerates(toleration, taint))
}
