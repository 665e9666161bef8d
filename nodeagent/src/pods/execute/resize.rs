//! Running containers get other resources.

use super::super::cgroups;
use super::super::mail::{Done, Failure};
use super::super::plan::Resized;
use super::Job;
use crate::resources::quantity_value;
use crate::runtime::Resources;
use crate::spec;

impl Job {
    /// The pod's own limits stand aside meanwhile: no container may have more than its pod, neither before nor after.
    pub(super) async fn resize(&self, containers: Vec<Resized>) -> Result<Done, Failure> {
        let runtime = &self.context.runtime;
        containers.iter().filter(|resized| !resized.restart).try_for_each(|resized| self.check_memory(resized))?;
        let group = cgroups::parent(&self.context.node.cgroup_root, &self.pod);
        runtime
            .limit_pod(&group, &Resources { cpu_quota: Some(-1), memory_limit: Some(-1), ..Resources::default() })?;
        for resized in &containers {
            let Some((container, _)) = spec::find_container(&self.pod, &resized.container) else { continue };
            match runtime.limit_container(&resized.id, &cgroups::of_container_in(&self.pod, container)).await {
                // One that begins anew gets them then.
                Err(error) if !resized.restart && !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
        runtime.limit_pod(&group, &cgroups::of_pod(&self.pod))?;
        let message = format!("Pod resize completed: {}", cgroups::summary(&self.pod));
        self.events.pod_normal("ResizeCompleted", &message);
        Ok(Done::Resized(containers))
    }

    /// Under cgroup v2 the kernel would take the limit, and kill the container.
    fn check_memory(&self, Resized { container, id, resources, .. }: &Resized) -> Result<(), Failure> {
        let limit = resources.limits.as_ref().and_then(|limits| limits.get("memory")).map(quantity_value);
        let limit = limit.and_then(|limit| u64::try_from(limit).ok()).filter(|limit| *limit > 0);
        match limit.zip(self.context.runtime.usage(id).map(|usage| usage.memory_working_set_bytes)) {
            Some((limit, used)) if used > limit => Err(Failure::new(format!(
                "cannot decrease memory limits: attempting to set container {container:?} memory limit ({limit}) below current usage ({used})"
            ))),
            _ => Ok(()),
        }
    }
}
