//! HorizontalPodAutoscalers.

use keelson_objects::meta::split_api_version;

use crate::why::prelude::*;

/// Seconds until new pods have been measured.
const FIRST_METRICS: i64 = 90;

pub fn autoscaler(inquiry: &Inquiry, autoscaler: &Autoscaler) -> Finding {
    let (spec, status, reference) = (
        &autoscaler.spec,
        &autoscaler.status,
        &autoscaler.spec.scale_target_ref,
    );
    let (replicas, conditions) = (status.current_replicas, &status.conditions);
    let target = Ref::new(&reference.kind, &autoscaler.namespace, &reference.name);
    let (mut problems, mut has_target) = (Vec::new(), false);
    if let Some(kind) =
        inquiry.kind_named(split_api_version(&reference.api_version).0, &target.kind)
    {
        problems = inquiry.follow_named(
            (&kind.group, &kind.resource),
            &target.namespace,
            &target.name,
            autoscaler,
        );
        has_target = inquiry
            .entry(
                (&kind.group, &kind.resource),
                &target.namespace,
                &target.name,
            )
            .found()
            .is_some();
    }
    if let Some(failing) = conditions
        .if_false("AbleToScale")
        .or(conditions.if_false("ScalingActive"))
    {
        let passes = match &*failing.reason {
            // The target may have been created since the controller last synced.
            "FailedGetScale" => has_target && recorded::is_not_found(&failing.message),
            "FailedGetResourceMetric" => inquiry.age(failing.since) < FIRST_METRICS,
            reason => reason == "ScalingDisabled",
        };
        if recorded::lacks_request(&failing.message) {
            problems.insert(
                0,
                MissingRequest(target.clone(), failing.message.clone()).of(autoscaler),
            );
        } else if problems.is_empty() && !passes {
            problems.push(CannotScale(target.clone(), failing.message.clone()).of(autoscaler));
        }
    }
    let utilizations = spec.metrics.iter().filter_map(|Metric { resource }| {
        let current = &status
            .current_metrics
            .iter()
            .find(|it| it.resource.name == resource.name)?
            .resource;
        Some((
            &*resource.name,
            current.value.average_utilization?,
            resource.value.average_utilization?,
        ))
    });
    let with_figures = |cause: WorkloadCause| {
        let figures = utilizations
            .clone()
            .map(|(name, now, aim)| Detail::Utilization(name.into(), now, aim));
        figures.fold(cause.of(autoscaler), Problem::detail)
    };
    // More replicas rarely lower the memory that each one uses.
    let needing_all = utilizations
        .clone()
        .filter(|(_, now, aim)| now * replicas > aim * (replicas - 1));
    if replicas > spec.min_replicas.unwrap_or(1)
        && needing_all.map(|(name, ..)| name).eq(["memory"])
    {
        problems.push(with_figures(HeldByMemory(replicas)));
    }
    if conditions
        .if_true("ScalingLimited")
        .is_some_and(|limited| limited.reason == "TooManyReplicas")
    {
        problems.push(with_figures(AtMaximum(target, spec.max_replicas)));
    }
    let wanted = Some(status.desired_replicas)
        .filter(|it| *it > 0)
        .map(|it| format!(" and wants {it}"));
    Finding::new(
        format!("has {replicas} replicas{}", wanted.unwrap_or_default()),
        problems,
    )
}
