//! Why a node evicts pods or has no room for them: a real shortage, or thresholds and reservations
//! that leave too little.

use keelson_formats::quantity::Quantity;
use keelson_questions::findings::Finding as Found;

use super::prelude::*;

/// Explains the condition `MemoryPressure`, `DiskPressure` or `PIDPressure` by the figures of the
/// node's agent.
pub fn condition(inquiry: &Inquiry, node: &Node, condition: &Condition) -> Problem {
    let (kind, recorded) = (&*condition.r#type, condition.message.clone());
    let findings = inquiry.sources.findings(&node.name);
    let shortages = findings.into_iter().flatten().filter_map(|it| match it {
        Found::Shortage(shortage) if shortage.condition() == kind => Some(shortage.clone()),
        _ => None,
    });
    let shortage = shortages.max_by_key(|shortage| shortage.is_excessive());
    let effect = Detail::Effect(format!(
        "it has {kind}: it evicts pods, and takes no new ones"
    ));
    if let Some(shortage) = shortage.clone().filter(|shortage| shortage.is_excessive()) {
        let signal = shortage.signal.clone();
        return EvictionThreshold(shortage)
            .of(node)
            .shared(signal)
            .detail(effect);
    }
    if let Some(problem) = nothing_allocatable(node).filter(|_| kind == "MemoryPressure") {
        return problem.detail(effect);
    }
    let has_passed = findings.is_some() && shortage.is_none();
    let cause = match (kind, shortage) {
        ("MemoryPressure", Some(shortage)) => MemoryShort(recorded, shortage),
        ("DiskPressure", Some(shortage)) => DiskShort(recorded, shortage),
        (_, Some(shortage)) => PidsShort(recorded, shortage),
        ("MemoryPressure", None) => MemoryPressure(recorded),
        ("DiskPressure", None) => DiskPressure(recorded),
        (_, None) => PIDPressure(recorded),
    };
    cause
        .of(node)
        .shared(&node.name)
        .ruling_out(has_passed.then_some(RuledOut::Shortage))
}

fn millis(amount: &str) -> Option<i64> {
    amount.parse::<Quantity>().ok().map(|it| it.milli_value())
}

/// The Node alone shows this, so an agent of any release is explained.
pub fn nothing_allocatable(node: &Node) -> Option<Problem> {
    let Status {
        capacity,
        allocatable,
        ..
    } = &node.status;
    let all = [
        ("memory", &capacity.memory, &allocatable.memory),
        ("cpu", &capacity.cpu, &allocatable.cpu),
    ];
    let is_spent = |(_, all, left): &(_, &String, &String)| {
        millis(all) > Some(0) && millis(left).is_some_and(|it| it <= 0)
    };
    let (resource, all, _) = all.into_iter().find(is_spent)?;
    Some(
        NothingAllocatable(resource, all.clone())
            .of(node)
            .shared(resource),
    )
}

/// Explains an eviction whose node has recovered, perhaps because a setting has been taken back.
pub fn past_eviction(pod: &Pod, node: Option<&Node>) -> Problem {
    let message = pod.status.message.clone();
    if recorded::is_over_own_limit(&message) {
        return Evicted(message).of(pod).involving(pod.node());
    }
    let excessive = recorded::eviction_threshold(&message).zip(node).and_then(
        |((resource, threshold), node)| {
            let capacity = if resource == "memory" {
                &node.status.capacity.memory
            } else {
                &node.status.capacity.disk
            };
            let is_excessive = matches!(resource, "memory" | "ephemeral-storage")
                && millis(threshold)? > millis(capacity)? / 2;
            is_excessive.then(|| {
                EvictedByThreshold(
                    pod.node(),
                    resource.into(),
                    threshold.into(),
                    capacity.clone(),
                )
            })
        },
    );
    excessive
        .unwrap_or(EvictedForNode(pod.node(), message))
        .of(pod)
        .involving(pod.node())
}
