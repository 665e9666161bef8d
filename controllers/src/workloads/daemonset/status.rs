//! What a DaemonSet's status says.

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};

use super::node::Verdict;
use super::view::View;
use crate::objects::{meta, pods};

/// The status by the pods as they are. The generation counts as observed only if it was planned
/// for.
pub fn status(set: &DaemonSet, view: &View<'_>, is_planned: bool) -> DaemonSetStatus {
    let before = set.status.clone().unwrap_or_default();
    let mut status = DaemonSetStatus {
        conditions: before.conditions,
        ..Default::default()
    };
    let (mut available, mut updated) = (0, 0);
    for (name, verdict) in &view.nodes {
        let oldest = view.pods_on(name).first();
        if *verdict != Verdict::Runs {
            status.number_misscheduled += i32::from(oldest.is_some());
            continue;
        }
        status.desired_number_scheduled += 1;
        let Some(pod) = oldest else { continue };
        status.current_number_scheduled += 1;
        status.number_ready += i32::from(pods::is_ready(pod));
        available += i32::from(view.is_available(pod));
        updated += i32::from(view.is_updated(pod));
    }
    let number = |number| Some(number).filter(|number| *number != 0);
    status.number_available = number(available);
    status.number_unavailable = number(status.desired_number_scheduled - available);
    status.updated_number_scheduled = number(updated);
    status.collision_count = before.collision_count;
    status.observed_generation = if is_planned {
        Some(meta::generation(&set.metadata))
    } else {
        before.observed_generation
    };
    status
}
