//! Ranks pods for eviction, without I/O.

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use nodeagent_host::machine::pressure::Resource;
use nodeagent_pods::admission;
use nodeagent_resources::spec;

/// A pod and what it uses of the resource that is short.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub pod: Arc<Pod>,
    pub usage: u64,
    /// What each running container uses of it, by name.
    pub containers: Vec<(String, u64)>,
}

/// Pods that use more than they asked for come first, then those of low priority, then those that
/// are furthest above their requests. Nobody asks for process ids: there priority counts, then
/// their number.
pub fn rank(resource: Resource, candidates: &mut [Candidate]) {
    candidates.sort_by_key(|candidate| {
        let request = match resource {
            Resource::Memory | Resource::Disk => {
                admission::requested(&candidate.pod, resource.name())
            }
            Resource::Inodes | Resource::Pids => 0,
        };
        let above = i64::try_from(candidate.usage)
            .unwrap_or(i64::MAX)
            .saturating_sub(request);
        let exceeds = resource != Resource::Pids && above > 0;
        (
            Reverse(exceeds),
            spec::spec(&candidate.pod).priority.unwrap_or(0),
            Reverse(above),
        )
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_order_is_upstreams() {
        let candidate = |name: &str, priority: i32, request: &str, usage: u64| {
            let container = json!({"name": "a", "resources": {"requests": {"memory": request}}});
            let pod = json!({"metadata": {"name": name}, "spec": {"priority": priority, "containers": [container]}});
            Candidate {
                pod: serde_json::from_value(pod).expect("a pod"),
                usage,
                containers: Vec::new(),
            }
        };
        let all = [
            candidate("modest", 0, "100", 90),
            candidate("important", 1000, "0", 5000),
            candidate("greedy", 0, "100", 300),
            candidate("above", 0, "300", 400),
        ];
        let order = |resource| {
            let mut all = all.to_vec();
            rank(resource, &mut all);
            all.iter()
                .map(|candidate| spec::name(&candidate.pod).to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            order(Resource::Memory),
            ["greedy", "above", "important", "modest"]
        );
        assert_eq!(
            order(Resource::Pids),
            ["above", "greedy", "modest", "important"]
        );
    }
}
