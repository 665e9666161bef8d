//! What is left to do of a resize: the plan does it, and the status tells of it.

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use nodeagent_resources::spec;

use super::allocation::{self, within};
use super::memory::Memory;
use super::observation::{Container, Observation};

/// A running container and its new resources.
#[derive(Clone, Debug, PartialEq)]
pub struct Resized {
    pub container: String,
    pub id: String,
    pub resources: ResourceRequirements,
    /// It has to begin anew for them.
    pub restart: bool,
}

/// Running containers whose resources are not those that they were given last.
pub fn containers(pod: &Pod, seen: &Observation, memory: &Memory) -> Vec<Resized> {
    let whole = allocation::whole(pod);
    let behind = spec::all_containers(pod).filter_map(|(container, _)| {
        let name = &container.name;
        let instance = seen
            .current(name)
            .filter(|instance| instance.is_running() && !memory.is_swept(&instance.id))?;
        let known = memory.container(name)?;
        let given = known.resources.as_ref()?;
        let resources = container.resources.clone().unwrap_or_default();
        let (before, now) = (
            within(given, known.whole.as_ref().unwrap_or(&whole)),
            within(&resources, &whole),
        );
        let restart = allocation::needs_restart(container, &before, &now);
        let is_behind = before != now || *given != resources;
        is_behind.then(|| Resized {
            container: name.clone(),
            id: instance.id.clone(),
            resources,
            restart,
        })
    });
    behind.collect()
}

/// Whether the pod's own cgroup has yet to get other settings, as it has to also if no container
/// runs.
pub fn is_pod_behind(pod: &Pod, seen: &Observation, memory: &Memory) -> bool {
    let is_whole_behind = memory
        .durable
        .resources
        .as_ref()
        .is_some_and(|given| *given != allocation::whole(pod));
    (is_whole_behind || memory.is_resized || memory.resize_failure.is_some())
        && seen.running_sandbox().is_some()
}

/// Whether the instance still runs with resources that only its successor can change.
pub fn has_to_end(memory: &Memory, instance: &Container) -> bool {
    instance.is_running()
        && memory
            .container(&instance.name)
            .is_some_and(|known| known.resized_id == instance.id)
}
