//! A node that is short of something takes no more pods than it must.

use k8s_openapi::api::core::v1::{Pod, Taint};
use keelson_client::placement::tolerates;
use nodeagent_host::machine::pressure::Pressure;
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;

use crate::memory::EVICTED;
use crate::qos::{self, Class};

/// Want of memory keeps out only pods that ask for nothing; they may bear it.
pub fn rejection(pod: &Pod, pressure: Pressure) -> Option<Reason> {
    let conditions = pressure.conditions();
    if conditions.is_empty() || spec::is_critical(pod) {
        return None;
    }
    let taint = Taint {
        key: "node.kubernetes.io/memory-pressure".to_owned(),
        effect: "NoSchedule".to_owned(),
        ..Taint::default()
    };
    let bears_it = || {
        spec::spec(pod)
            .tolerations
            .iter()
            .flatten()
            .any(|toleration| tolerates(toleration, &taint))
    };
    if conditions == ["MemoryPressure"] && (qos::class(pod) != Class::BestEffort || bears_it()) {
        return None;
    }
    Some(Reason::new(
        EVICTED,
        format!("The node had condition: [{}]. ", conditions.join(" ")),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn who_may_come_to_a_node_under_pressure() {
        let memory = Pressure {
            memory: true,
            ..Pressure::default()
        };
        let both = Pressure {
            disk: true,
            ..memory
        };
        let small =
            json!({"containers": [{"name": "a", "resources": {"requests": {"memory": "1Mi"}}}]});
        let greedy = json!({"containers": [{"name": "a"}]});
        let mut bearing = greedy.clone();
        bearing["tolerations"] =
            json!([{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]);
        let mut critical = greedy.clone();
        critical["priority"] = json!(2_000_000_000);
        let message = |spec: &Value, pressure| {
            let pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
            rejection(&pod, pressure).map(|reason| reason.message)
        };
        let refused = Some("The node had condition: [MemoryPressure DiskPressure]. ".to_owned());
        for (spec, under_memory, under_both) in [
            (&small, None, refused.clone()),
            (
                &greedy,
                Some("The node had condition: [MemoryPressure]. ".to_owned()),
                refused.clone(),
            ),
            (&bearing, None, refused),
            (&critical, None, None),
        ] {
            assert_eq!(message(spec, memory), under_memory, "{spec}");
            assert_eq!(message(spec, both), under_both, "{spec}");
            assert_eq!(message(spec, Pressure::default()), None, "{spec}");
        }
    }
}
