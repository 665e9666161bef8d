//! Limits of what runs already.

use containerd_client::services::v1::UpdateTaskRequest;
use nodeagent_containerd::oci_failure;
use prost_types::Any;

use super::shims::Need;
use super::{Container, ContainerFilter, ContainerState, Error, Resources, Runtime, oci};

const RESOURCES_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/LinuxResources";

impl Runtime {
    /// Sets the limits of a whole pod on its cgroup. A negative amount lifts a limit.
    pub fn limit_pod(&self, cgroup_parent: &str, resources: &Resources) -> Result<(), Error> {
        nodeagent_host::metrics::of_cgroup("update", || {
            self.inner.cgroups.ensure(cgroup_parent, resources)
        })
    }

    /// Gives the cgroup of all pods its CPU shares, so that they count beside the machine's other
    /// processes.
    pub fn weigh_all_pods(&self, group: &str, shares: u64) -> Result<(), Error> {
        nodeagent_host::metrics::of_cgroup("update", || {
            self.inner.cgroups.weigh_against_host(group, shares)
        })
    }

    pub fn has_cpusets(&self) -> bool {
        self.inner.cgroups.has("cpuset")
    }

    /// Only cgroup v2 limits swap apart from memory.
    pub fn can_limit_swap(&self) -> bool {
        self.inner.cgroups.is_unified() && self.inner.counts_swap
    }

    /// Returns the containers that run or are about to.
    pub fn unfinished_containers(&self) -> Vec<Container> {
        let mut all = self.inner.table.containers(&ContainerFilter::default());
        all.retain(|container| !matches!(container.state, ContainerState::Exited(_)));
        all
    }

    /// Writes one file of a container's cgroup, if the container has one.
    pub fn set_in_cgroup(&self, id: &str, file: &str, value: &str) -> Result<(), Error> {
        self.inner.table.row(id).map_or(Ok(()), |row| {
            self.inner.cgroups.set(&row.record.cgroup, file, value)
        })
    }

    /// What `resources` does not name stays as it is.
    #[keelson_process::boxed]
    pub async fn limit_container(&self, id: &str, resources: &Resources) -> Result<(), Error> {
        let resources =
            serde_json::to_vec(&oci::updated_resources(resources, self.inner.counts_swap)?)
                .map_err(|error| Error::InvalidSpec(error.to_string()))?;
        let request = UpdateTaskRequest {
            container_id: id.to_string(),
            resources: Some(Any {
                type_url: RESOURCES_TYPE.into(),
                value: resources,
            }),
            ..UpdateTaskRequest::default()
        };
        self.through_shim(
            id,
            Need::Response,
            self.inner.containerd.tasks().update(request),
        )
        .await
        .map_err(oci_failure)?;
        Ok(())
    }
}
