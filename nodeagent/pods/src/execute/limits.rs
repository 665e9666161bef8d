//! The cgroup settings that depend on the node's policies: exclusive CPUs and swap.

use k8s_openapi::api::core::v1::Container;
use nodeagent_resources::spec;
use nodeagent_runtime::{self as runtime, Resources};

use super::{Job, blocking};
use crate::message::Failure;
use crate::qos::{self, Class};
use crate::{cgroups, swap};

impl Job {
    /// Admission has found room for the pod, so CPUs can be lacking only until a deleted pod has
    /// stopped. The pod waits for that.
    pub(super) async fn provide_cpus(&self) -> Result<(), Failure> {
        if !self.context.cpus.is_static() || qos::class(&self.pod) != Class::Guaranteed {
            return Ok(());
        }
        let (context, pod) = (self.context.clone(), self.pod.clone());
        let allocated = blocking(move || context.cpus.allocate(&pod, &context.runtime)).await?;
        allocated
            .inspect_err(|why| self.events.pod_warning("FailedAllocateCPUs", why))
            .map_err(Failure::new)
    }

    pub(super) async fn release_cpus(&self) -> Result<(), Failure> {
        if !self.context.cpus.has_any(spec::uid(&self.pod)) {
            return Ok(());
        }
        let (context, pod) = (self.context.clone(), self.pod.clone());
        blocking(move || context.cpus.release(spec::uid(&pod), &context.runtime)).await
    }

    pub(super) fn pod_limits(&self) -> Resources {
        without_quota_if(
            self.context.cpus.has_any(spec::uid(&self.pod)),
            cgroups::of_pod(&self.pod),
        )
    }

    pub(super) fn container_limits(&self, container: &Container) -> Resources {
        let is_exclusive = self
            .context
            .cpus
            .exclusive(spec::uid(&self.pod), &container.name)
            .is_some();
        without_quota_if(is_exclusive, cgroups::of_container_in(&self.pod, container))
    }

    /// Sets the CPUs and the swap of a container that is in its cgroup and has run no code yet.
    pub(super) fn apply_node_policies(&self, container: &runtime::Container) -> Result<(), String> {
        self.context.cpus.pin(container, &self.context.runtime)?;
        self.allow_swap(&container.name, &container.id)
            .map_err(|error| error.to_string())
    }

    /// The OCI runtime leaves a container without swap, when it creates it and when it resizes it.
    pub(super) fn allow_swap(&self, name: &str, id: &str) -> Result<(), runtime::Error> {
        let Some((container, _)) = spec::find_container(&self.pod, name) else {
            return Ok(());
        };
        match swap::limit(
            &self.pod,
            container,
            self.context.swap_for_pods,
            self.context.node.memory_capacity,
        ) {
            0 => Ok(()),
            bytes => self
                .context
                .runtime
                .set_in_cgroup(id, "memory.swap.max", &bytes.to_string()),
        }
    }
}

/// Exclusive CPUs are a limit by themselves, and a quota on top of them would only throttle by
/// mistake.
fn without_quota_if(is_exclusive: bool, limits: Resources) -> Resources {
    if is_exclusive {
        Resources {
            cpu_quota: Some(-1),
            ..limits
        }
    } else {
        limits
    }
}
