//! The status of an autoscaler while it is worked out.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
    MetricStatus, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;
use keelson_formats::quantity::Quantity;

use super::count::Count;
use super::usage::Measured;
use crate::objects::meta;

pub const ABLE: &str = "AbleToScale";
pub const ACTIVE: &str = "ScalingActive";
pub const LIMITED: &str = "ScalingLimited";
/// Tells a target that the autoscaler has scaled to zero from one that somebody has paused.
const SCALED_TO_ZERO: &str = "ScaledToZero";

pub struct Report {
    pub status: HorizontalPodAutoscalerStatus,
    now: Timestamp,
}

impl Report {
    pub fn new(before: Option<&HorizontalPodAutoscalerStatus>, now: Timestamp) -> Report {
        Report {
            status: before.cloned().unwrap_or_default(),
            now,
        }
    }

    pub fn is_scaled_to_zero(&self) -> bool {
        self.status
            .conditions
            .iter()
            .flatten()
            .any(|it| it.type_ == SCALED_TO_ZERO && it.status == "True")
    }

    pub fn set_scaled_to_zero(&mut self, holds: bool) {
        match holds {
            true => self.set(
                SCALED_TO_ZERO,
                true,
                SCALED_TO_ZERO,
                "the HPA controller scaled the workload to zero",
            ),
            false => self.set(
                SCALED_TO_ZERO,
                false,
                "NotScaledToZero",
                "the HPA controller did not scale the workload to zero",
            ),
        }
    }

    pub fn set(&mut self, kind: &str, holds: bool, reason: &str, message: impl Into<String>) {
        let status = if holds { "True" } else { "False" };
        let conditions = self.status.conditions.get_or_insert_default();
        let condition = match conditions
            .iter_mut()
            .find(|condition| condition.type_ == kind)
        {
            Some(condition) => condition,
            None => {
                conditions.push(HorizontalPodAutoscalerCondition {
                    type_: kind.to_owned(),
                    ..Default::default()
                });
                conditions.last_mut().expect("one was added just now")
            }
        };
        if condition.status != status {
            condition.status = status.to_owned();
            condition.last_transition_time = Some(meta::time(self.now));
        }
        condition.reason = Some(reason.to_owned());
        condition.message = Some(message.into());
    }
}

/// What a metric comes to now, as the status shows it.
pub fn metric(measured: Measured<'_>, count: &Count) -> MetricStatus {
    let name = measured.resource.to_owned();
    let current = MetricValueStatus {
        average_utilization: count.utilization,
        average_value: Some(WireQuantity(Quantity::millis(count.average).to_string())),
        value: None,
    };
    match measured.container {
        None => MetricStatus {
            type_: "Resource".to_owned(),
            resource: Some(ResourceMetricStatus { name, current }),
            ..Default::default()
        },
        Some(container) => MetricStatus {
            type_: "ContainerResource".to_owned(),
            container_resource: Some(ContainerResourceMetricStatus {
                name,
                container: container.to_owned(),
                current,
            }),
            ..Default::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_remembers_since_when_it_holds() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let mut status = None;
        for (second, holds, since) in [(1, true, 1), (2, true, 1), (3, false, 3)] {
            let mut report = Report::new(status.as_ref(), at(second));
            report.set(ABLE, holds, "Reason", format!("{second}"));
            let conditions = report.status.conditions.clone().expect("conditions");
            assert_eq!(conditions.len(), 1);
            assert_eq!(
                conditions[0].last_transition_time,
                Some(meta::time(at(since)))
            );
            assert_eq!(conditions[0].message, Some(second.to_string()));
            status = Some(report.status);
        }
    }
}
