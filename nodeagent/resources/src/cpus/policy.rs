//! Which containers get CPUs of their own, and which CPUs. No I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use nodeagent_host::resources::quantity_milli;

use super::list::CpuSet;
use super::topology::Topology;
use crate::spec::{self, Role};

/// The exclusive CPUs of a pod's containers, by their names.
pub type Assignment = BTreeMap<String, CpuSet>;

/// Returns thousandths of a CPU. In a Guaranteed pod the limit is the request, and a static pod may
/// state only the limit.
pub fn limit(container: &Container) -> i64 {
    let limit = container
        .resources
        .as_ref()
        .and_then(|resources| resources.limits.as_ref()?.get("cpu"));
    limit.map_or(0, quantity_milli)
}

/// Chooses CPUs for each container of a Guaranteed pod that requests whole ones. As upstream, a pod
/// with pod-level resources gets none.
pub fn assign(pod: &Pod, topology: &Topology, mut free: CpuSet) -> Result<Assignment, String> {
    let mut assignment = Assignment::new();
    if spec::spec(pod)
        .resources
        .as_ref()
        .is_some_and(|whole| whole.limits.is_some() || whole.requests.is_some())
    {
        return Ok(assignment);
    }
    // The CPUs of init containers go to later containers first, because the scheduler counts them
    // only once.
    let mut reusable = CpuSet::new();
    for (container, role) in spec::all_containers(pod) {
        let milli = usize::try_from(limit(container)).unwrap_or(0);
        if milli == 0 || !milli.is_multiple_of(1000) {
            continue;
        }
        let count = milli / 1000;
        let mut cpus = topology.take(&reusable, count.min(reusable.len()))?;
        cpus.extend(topology.take(&free, count - cpus.len())?);
        free = &free - &cpus;
        reusable = if role == Role::Init {
            &reusable | &cpus
        } else {
            &reusable - &cpus
        };
        assignment.insert(container.name.clone(), cpus);
    }
    Ok(assignment)
}
