//! A cordoned node takes only pods that tolerate it.

use k8s_openapi::api::core::v1::Taint;

use super::{Plugin, Verdict, refuse, tolerates};
use crate::cluster::{NodeInfo, PodInfo};

/// Rejects a cordoned node, unless the pod tolerates the `node.kubernetes.io/unschedulable` taint.
pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    if !node.is_unschedulable() {
        return Ok(());
    }
    let cordon = Taint {
        key: "node.kubernetes.io/unschedulable".to_owned(),
        effect: "NoSchedule".to_owned(),
        ..Taint::default()
    };
    if tolerates(
        pod.spec().tolerations.as_deref().unwrap_or_default(),
        &cordon,
    ) {
        return Ok(());
    }
    refuse!(
        Plugin::NodeUnschedulable,
        "node(s) were unschedulable",
        false
    )
}
