//! How much a container may swap under `LimitedSwap` (KEP-2400). Under `NoSwap` the swap for pods
//! is zero bytes.

use k8s_openapi::api::core::v1::{Container, Pod};
use nodeagent_host::resources::quantity_value;
use nodeagent_resources::spec;

use super::qos::{self, Class};

/// Returns the container's swap in bytes: the same part of `swap` as its request is of `memory`.
/// Only a container of a Burstable pod that is not critical gets any, and only if it may use more
/// memory than it requests.
pub fn limit(pod: &Pod, container: &Container, swap: i64, memory: i64) -> i64 {
    let [request, limit] = memory_of(container);
    if request == limit
        || request > memory
        || qos::class(pod) != Class::Burstable
        || spec::is_critical(pod)
    {
        return 0;
    }
    i64::try_from(i128::from(request) * i128::from(swap) / i128::from(memory.max(1))).unwrap_or(0)
}

/// Returns true if the resize changes the memory request of a container that swaps, and does not
/// restart that container.
pub fn forbids_resize(present: &Pod, wanted: &Pod, swap: i64, memory: i64) -> bool {
    spec::all_containers(present)
        .zip(spec::all_containers(wanted))
        .any(|((before, _), (after, _))| {
            let mut policies = before.resize_policy.iter().flatten();
            let restarts = policies.any(|one| {
                one.resource_name == "memory" && one.restart_policy == "RestartContainer"
            });
            let swaps =
                limit(present, before, swap, memory) > 0 || limit(wanted, after, swap, memory) > 0;
            swaps && !restarts && memory_of(before)[0] != memory_of(after)[0]
        })
}

/// Returns the request and the limit, with zero for none.
fn memory_of(container: &Container) -> [i64; 2] {
    let Some(resources) = &container.resources else {
        return [0, 0];
    };
    [&resources.requests, &resources.limits].map(|amounts| {
        amounts
            .as_ref()
            .and_then(|amounts| amounts.get("memory"))
            .map_or(0, quantity_value)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::pod;

    const SWAP: i64 = 2 << 30;
    const MEMORY: i64 = 8 << 30;

    #[test]
    fn only_containers_that_can_burst_get_their_part() {
        let memory = |amount: &str| json!({"memory": amount});
        for (resources, priority, mebibytes) in [
            (json!({"requests": memory("1Gi")}), 0, 256),
            (
                json!({"requests": memory("1Gi"), "limits": memory("2Gi")}),
                0,
                256,
            ),
            (
                json!({"requests": memory("1Gi"), "limits": memory("1Gi")}),
                0,
                0,
            ),
            (json!({"requests": memory("1Gi")}), 2_000_000_000, 0),
            (json!({"requests": memory("9Gi")}), 0, 0),
            (json!({"requests": {"cpu": "1"}}), 0, 0),
            (json!({}), 0, 0),
        ] {
            let pod = pod(
                json!({"priority": priority, "containers": [{"name": "a", "resources": resources}]}),
            );
            assert_eq!(
                limit(&pod, &spec::app_containers(&pod)[0], SWAP, MEMORY) >> 20,
                mebibytes,
                "{resources}"
            );
        }
    }

    #[test]
    fn a_container_that_swaps_must_restart_for_another_request() {
        let restart = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        for (policy, swap, is_forbidden) in [
            (Value::Null, SWAP, true),
            (Value::Null, 0, false),
            (restart, SWAP, false),
        ] {
            let [present, wanted] = ["1Gi", "2Gi"].map(|amount| {
                let resources = json!({"requests": {"memory": amount}});
                pod(json!({"containers": [{"name": "a", "resizePolicy": policy, "resources": resources}]}))
            });
            assert_eq!(
                forbids_resize(&present, &wanted, swap, MEMORY),
                is_forbidden
            );
        }
    }
}
