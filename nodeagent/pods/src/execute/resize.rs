//! Running containers get other resources.

use nodeagent_resources::spec;
use nodeagent_runtime::Resources;

use super::Job;
use crate::message::{Done, Failure};
use crate::resizing::Resized;
use crate::{allocation, cgroups};

impl Job {
    /// Applies new resources to running containers and to the pod's cgroup. The pod's limits are
    /// lifted meanwhile, because a container's may never exceed them. If a container must restart,
    /// a later resize restores the pod's limits: until that container exits, it may use more than
    /// they allow.
    pub(super) async fn resize(&self, containers: Vec<Resized>) -> Result<Done, Failure> {
        let runtime = &self.context.runtime;
        let (group, of_pod) = (
            cgroups::parent(&self.context.node.cgroup_root, &self.pod),
            self.pod_limits(),
        );
        let settings = |resized: &Resized| {
            let (container, _) = spec::find_container(&self.pod, &resized.container)?;
            Some(self.container_limits(container))
        };
        let settings: Vec<_> = containers
            .iter()
            .filter_map(|resized| Some((resized, settings(resized)?)))
            .collect();
        for (Resized { container, id, .. }, settings) in
            settings.iter().filter(|(resized, _)| !resized.restart)
        {
            self.check_memory(&format!("container {container:?}"), id, settings)?;
        }
        let is_last = containers.iter().all(|resized| !resized.restart);
        if is_last {
            self.check_memory("pod", &group, &of_pod)?;
        }
        runtime.limit_pod(
            &group,
            &Resources {
                cpu_quota: Some(-1),
                memory_limit: Some(-1),
                ..Resources::default()
            },
        )?;
        // A container that restarts gets its new resources when it is created.
        for (resized, settings) in settings.iter().filter(|(resized, _)| !resized.restart) {
            match runtime.limit_container(&resized.id, settings).await {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => self.allow_swap(&resized.container, &resized.id)?,
            }
        }
        if is_last {
            runtime.limit_pod(&group, &of_pod)?;
            let message = format!("Pod resize completed: {}", cgroups::summary(&self.pod));
            self.events.pod_normal("ResizeCompleted", &message);
        }
        Ok(Done::Resized(containers, allocation::whole(&self.pod)))
    }

    /// Fails if the new memory limit is below the cgroup's working set. Under cgroup v2 the kernel
    /// would accept the limit and kill the container.
    fn check_memory(&self, whose: &str, cgroup: &str, settings: &Resources) -> Result<(), Failure> {
        let limit = settings
            .memory_limit
            .and_then(|limit| u64::try_from(limit).ok());
        match limit.zip(
            self.context
                .runtime
                .usage(cgroup)
                .map(|usage| usage.memory_working_set_bytes),
        ) {
            Some((limit, used)) if used > limit => Err(Failure::new(format!(
                "cannot decrease memory limits: attempting to set {whose} memory limit ({limit}) below current usage ({used})"
            ))),
            _ => Ok(()),
        }
    }
}
