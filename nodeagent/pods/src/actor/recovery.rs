//! What the runtime and the state file say: at the start of an actor, and when something may have
//! been missed.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ContainerStatus;
use keelson_process::BoxError;
use nodeagent_resources::spec;
use nodeagent_runtime::ContainerFilter;

use super::PodActor;
use crate::autonomy::LastImages;
use crate::memory::{ContainerMemory, Durable, PreviousInstance};
use crate::observation::{Container, Exit, Sandbox};
use crate::status::RESIZE;
use crate::{admission, allocation, state_file};

impl PodActor {
    /// Rebuilds the actor's state from the runtime and, the first time, from the state file.
    /// Running containers are adopted.
    pub(super) async fn recover(&mut self) -> Result<(), BoxError> {
        let uid = spec::uid(&self.pod).to_owned();
        let first = self.memory.durable == Durable::default();
        let saved = if first {
            state_file::try_load(&self.directory)?
        } else {
            None
        };
        let is_lost = first && saved.is_none();
        if let Some(durable) = saved {
            self.memory.prepared = state_file::is_prepared(&self.directory);
            self.saver.loaded(&durable);
            self.memory.durable = durable;
        }
        let runtime = &self.factory.context.runtime;
        let own = runtime.sandboxes_of_pod(&uid);
        let filter = ContainerFilter {
            pod_uid: Some(uid.clone()),
            ..ContainerFilter::default()
        };
        let containers = runtime.containers(&filter).await?;
        if first {
            self.note_images(&containers).await;
        }
        self.seen.sandboxes = own.iter().map(Sandbox::from).collect();
        self.sandbox = own
            .into_iter()
            .max_by_key(|sandbox| (sandbox.attempt, sandbox.ready));
        self.seen.containers = containers.iter().map(Container::from).collect();
        if is_lost {
            self.restore_restart_counts();
        }
        if first && !spec::is_static(&self.pod) {
            self.remember_lost_instances();
        }
        self.adopt_running();
        self.adopt_resources();
        Ok(())
    }

    /// Saves the images of containers that run, which may have started before the node became
    /// autonomous.
    async fn note_images(&self, containers: &[nodeagent_runtime::Container]) {
        let Some(folder) = &self.references.saved else {
            return;
        };
        let last_run = LastImages {
            runtime: &self.factory.context.runtime,
            folder,
        };
        for container in containers.iter().filter(|container| container.is_running()) {
            if let Err(error) = last_run
                .note(
                    &container.name,
                    &container.image,
                    &container.image,
                    &container.image_id,
                )
                .await
            {
                tracing::warn!(%error, container = container.name, "cannot keep an image for a start without a server");
            }
        }
    }

    /// Takes the containers' restart counts from the pod's status in the API, for when the state
    /// file is lost.
    fn restore_restart_counts(&mut self) {
        let status = self.pod.status.clone().unwrap_or_default();
        let all = status
            .init_container_statuses
            .into_iter()
            .flatten()
            .chain(status.container_statuses.into_iter().flatten());
        for known in all {
            let memory = ContainerMemory {
                restart_count: u32::try_from(known.restart_count).unwrap_or(0),
                ..ContainerMemory::default()
            };
            if memory != ContainerMemory::default() {
                self.memory.durable.containers.insert(known.name, memory);
            }
        }
    }

    /// Records containers that the pod's status shows but the runtime has lost as terminated. After
    /// a reset of containerd only the API knows what has run, and a container that must not restart
    /// would otherwise run again.
    fn remember_lost_instances(&mut self) {
        if self.seen.containers.is_empty() && self.memory.durable.verdict.is_none() {
            self.memory.durable.verdict = admission::ended_elsewhere(&self.pod);
        }
        let status = self.pod.status.clone().unwrap_or_default();
        for known in [status.init_container_statuses, status.container_statuses]
            .into_iter()
            .flatten()
            .flatten()
        {
            let remembered = self
                .memory
                .container(&known.name)
                .and_then(|memory| memory.last.as_ref());
            let is_lost = |instance: &PreviousInstance| {
                self.seen.latest(&known.name).is_none()
                    && remembered.is_none_or(|last| last.id != instance.id)
            };
            if let Some(instance) = last_instance(&known).filter(is_lost) {
                let memory = self.memory.container_mut(&known.name);
                memory.restart_count = memory
                    .restart_count
                    .max(u32::try_from(known.restart_count).unwrap_or(0));
                memory.last = Some(instance);
            }
        }
    }

    /// Adopts running containers that the saved state does not list. Their probes start over, and
    /// their postStart hooks count as done.
    fn adopt_running(&mut self) {
        let running: Vec<(String, String, u32)> = self
            .seen
            .containers
            .iter()
            .filter(|instance| instance.is_running() && !self.seen.is_second_copy(instance))
            .map(|instance| (instance.name.clone(), instance.id.clone(), instance.attempt))
            .collect();
        for (name, id, attempt) in running {
            let known = self
                .memory
                .container(&name)
                .is_some_and(|memory| memory.probed_id == id);
            if !known {
                self.note_running(&name, &id, attempt);
                self.memory.container_mut(&name).hook_done_id = id;
            }
        }
    }

    /// Fills in unrecorded container resources from the spec, since releases without in-place
    /// resize did not save them. Also resumes an interrupted resize.
    fn adopt_resources(&mut self) {
        // An agent that died during a resize may have left the pod's cgroup without limits.
        let mut conditions = self
            .pod
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        self.memory.is_resized |= conditions.any(|condition| condition.type_ == RESIZE[1]);
        for (container, _) in spec::all_containers(&self.pod) {
            if let Some(memory) = self.memory.durable.containers.get_mut(&container.name) {
                memory
                    .resources
                    .get_or_insert_with(|| container.resources.clone().unwrap_or_default());
                memory
                    .whole
                    .get_or_insert_with(|| allocation::whole(&self.pod));
            }
        }
    }

    /// Refreshes the observed state of one container from the runtime, and reports an OOM kill.
    pub(super) async fn observe_container(&mut self, id: &str) -> Result<(), BoxError> {
        match self.factory.context.runtime.container(id).await? {
            Some(container) => {
                let container = Container::from(&container);
                self.report_oom_kill(&container);
                self.seen.put_container(container);
            }
            None => self.seen.remove_container(id),
        }
        Ok(())
    }

    /// Emits an OOMKilled event if the container was killed for memory and that is not known yet.
    /// Upstream shows this only in the container's status, which later restarts overwrite.
    fn report_oom_kill(&self, container: &Container) {
        use crate::observation::ContainerState::Exited;
        let was_killed =
            |one: &Container| matches!(&one.state, Exited(exit) if exit.reason == "OOMKilled");
        let is_known = self
            .seen
            .containers
            .iter()
            .any(|known| known.id == container.id && was_killed(known));
        if was_killed(container) && !is_known {
            let message = format!(
                "Container {} was killed because it ran out of memory",
                container.name
            );
            let events = nodeagent_resources::events::PodEvents::new(
                &self.factory.context.recorder,
                &self.pod,
            );
            events.warning(&container.name, "OOMKilled", &message);
        }
    }

    /// Refreshes the observed state of one sandbox from the runtime.
    pub(super) async fn observe_sandbox(&mut self, id: &str) -> Result<(), BoxError> {
        match self.factory.context.runtime.sandbox(id).await? {
            Some(sandbox) => self.record_sandbox(sandbox),
            None => self.seen.remove_sandbox(id),
        }
        Ok(())
    }
}

/// Converts a container status into a terminated instance. A running one gets exit code 137 and
/// `ContainerStatusUnknown`. Returns `None` if the container is waiting or has no ID.
fn last_instance(status: &ContainerStatus) -> Option<PreviousInstance> {
    let (state, id) = (
        status.state.clone()?,
        status
            .container_id
            .as_deref()?
            .rsplit('/')
            .next()?
            .to_owned(),
    );
    let exit = match state.terminated {
        Some(ended) => Exit {
            code: ended.exit_code,
            signal: ended.signal.unwrap_or(0),
            started_at: ended.started_at.map(|time| time.0),
            finished_at: ended.finished_at.map_or_else(Timestamp::now, |time| time.0),
            reason: ended.reason.unwrap_or_default(),
            message: ended.message.unwrap_or_default(),
        },
        None => Exit {
            code: 137,
            signal: 0,
            started_at: state.running?.started_at.map(|time| time.0),
            finished_at: Timestamp::now(),
            reason: "ContainerStatusUnknown".to_owned(),
            message: "The container could not be located when the pod was terminated".to_owned(),
        },
    };
    Some(PreviousInstance { id, exit })
}
