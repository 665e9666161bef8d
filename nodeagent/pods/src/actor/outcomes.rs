//! What the end of an operation changes in the actor's state.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LinuxContainerUser, ResourceRequirements};
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;
use nodeagent_runtime as runtime;
use tokio_util::task::AbortOnDropHandle;

use super::PodActor;
use crate::memory::{ImageState, Operation, PreviousInstance, Verdict};
use crate::message::{ATTACHMENT_LIMIT, Done, Failure};
use crate::observation::{Container, Sandbox};
use crate::plan::Resized;
use crate::retry::backoff::{self, Backoff};
use crate::{admission, restart_all};

impl PodActor {
    /// Applies an operation's outcome to the actor's state. Ignores it unless `number` identifies
    /// the operation's current run.
    pub(super) fn finish_operation(
        &mut self,
        operation: Operation,
        number: u64,
        outcome: Result<Done, Failure>,
    ) {
        let current = self
            .tasks
            .get(&operation)
            .is_some_and(|task| task.number == number);
        if !current {
            // This run was cancelled, or replaced by a later one.
            return;
        }
        self.tasks.remove(&operation);
        self.memory.running.remove(&operation);
        match outcome {
            Ok(done) => {
                self.memory.retries.remove(&operation);
                self.record_success(&operation, done);
            }
            Err(failure) => self.record_failure(operation, failure),
        }
    }

    /// Updates the actor's state with the result of a successful operation.
    fn record_success(&mut self, operation: &Operation, done: Done) {
        match operation {
            Operation::Prepare => self.memory.prepared = true,
            Operation::MountVolumes => {
                self.memory.volumes_ready = true;
                self.volume_watch = Some(AbortOnDropHandle::new(keelson_process::spawn_on(
                    &self.context().tasks,
                    self.job().watch_volumes(),
                )));
            }
            Operation::StopSandbox => self.memory.durable.sandbox_released = true,
            Operation::CleanUp => self.memory.cleaned = true,
            Operation::Delete => self.memory.deleted = true,
            Operation::StopContainer(name) => {
                self.memory.stopping.remove(name);
                self.memory.condemned.remove(name);
            }
            Operation::PostStart(name) => self.end_post_start(name),
            _ => {}
        }
        match done {
            Done::Nothing => {}
            Done::Sandbox(sandbox) => self.record_sandbox(sandbox),
            Done::SandboxGone(id) => self.record_sandbox_gone(operation, id),
            Done::Image(image_id) => {
                if let Operation::EnsureImage(name) = operation {
                    self.memory
                        .images
                        .insert(name.clone(), ImageState::Ready { image_id });
                }
            }
            Done::Container(container) => self.record_container(operation, &container),
            Done::Resized(containers, whole) => self.record_resize(containers, &whole),
            Done::NoContainer(id) => self.seen.remove_container(&id),
            Done::Reported(status, version) => {
                self.reported = *status;
                if let Some(version) = version {
                    self.reported_version = version;
                }
                self.adopt_external_status();
            }
        }
    }

    /// Stores a sandbox's state in the observation, and makes it the pod's current sandbox unless a
    /// later attempt is known.
    pub(super) fn record_sandbox(&mut self, sandbox: runtime::Sandbox) {
        self.seen.put_sandbox(Sandbox::from(&sandbox));
        let newest = self
            .sandbox
            .as_ref()
            .is_none_or(|known| known.attempt <= sandbox.attempt);
        if newest {
            self.sandbox = Some(sandbox);
        }
    }

    /// Drops a removed sandbox from the observation, or marks a stopped one as not running.
    fn record_sandbox_gone(&mut self, operation: &Operation, id: Option<String>) {
        let Some(id) = id else { return };
        if matches!(operation, Operation::RemoveSandbox(_)) {
            self.forget_instances_of(&id);
            self.seen.remove_sandbox(&id);
        } else if let Some(sandbox) = self
            .seen
            .sandboxes
            .iter_mut()
            .find(|sandbox| sandbox.id == id)
        {
            sandbox.running = false;
        }
    }

    /// Drops the containers of a removed sandbox from the observation, but remembers their last
    /// exits and restart counts.
    fn forget_instances_of(&mut self, sandbox_id: &str) {
        let gone: Vec<Container> = self
            .seen
            .containers
            .iter()
            .filter(|instance| instance.sandbox_id == sandbox_id)
            .cloned()
            .collect();
        for instance in gone {
            self.seen.remove_container(&instance.id);
            let replaced = self.seen.latest(&instance.name).is_some();
            if let Some(exit) = instance.exit().filter(|_| !replaced) {
                let memory = self.memory.container_mut(&instance.name);
                memory.restart_count = memory.restart_count.max(instance.attempt);
                memory.last = Some(PreviousInstance {
                    id: instance.id.clone(),
                    exit: exit.clone(),
                });
            }
        }
    }

    /// Stores the container state that an operation returned. After a start, also resets the
    /// container's pull, failure and probe state.
    fn record_container(&mut self, operation: &Operation, container: &runtime::Container) {
        // The exit event may have arrived before the outcome of the start.
        let newer = self
            .seen
            .by_id(&container.id)
            .is_some_and(|known| known.exit().is_some());
        if !newer || container.exit().is_some() {
            self.seen.put_container(Container::from(container));
        }
        if let Operation::StartContainer(name) = operation {
            self.memory.images.remove(name);
            self.memory.start_failures.remove(name);
            self.note_running(name, &container.id, container.attempt);
            let hook = spec::find_container(&self.pod, name)
                .and_then(|(container, _)| container.lifecycle.as_ref())
                .is_some_and(|lifecycle| lifecycle.post_start.is_some());
            if !hook {
                self.end_post_start(name);
            }
        }
    }

    /// Records the resources that a resize applied, and marks the containers that must restart for
    /// it. `whole` is for the pod as a whole.
    fn record_resize(&mut self, containers: Vec<Resized>, whole: &ResourceRequirements) {
        self.memory.durable.resources = Some(whole.clone());
        self.memory.resize_failure = None;
        for Resized {
            container,
            id,
            resources,
            restart,
        } in containers
        {
            let memory = self.memory.container_mut(&container);
            memory.resources = Some(resources);
            memory.whole = Some(whole.clone());
            if restart {
                memory.replaced_id.clone_from(&id);
                memory.resized_id = id;
                self.memory.is_resized = true;
            }
        }
    }

    /// Prepares for a container's next instance: saves the previous instance as `lastState`, and
    /// stores the crash back-off.
    pub(super) fn note_start(&mut self, name: &str, attempt: u32, crash: Option<Backoff>) {
        let before = self
            .seen
            .latest(name)
            .filter(|instance| instance.attempt < attempt);
        let before = before.and_then(|instance| {
            let exit = instance.exit()?;
            let exit = if self.memory.is_swept(&instance.id) {
                restart_all::told(exit)
            } else {
                exit.clone()
            };
            Some(PreviousInstance {
                id: instance.id.clone(),
                exit,
            })
        });
        let memory = self.memory.container_mut(name);
        if before.is_some() {
            memory.last = before;
        }
        if crash.is_some() {
            memory.crash = crash;
        }
    }

    /// Records the ID, user and restart count of a container's new instance, and resets it to
    /// neither started nor ready.
    pub(super) fn note_running(&mut self, name: &str, id: &str, attempt: u32) {
        let user = self
            .context()
            .runtime
            .user_of(id)
            .map(|user| LinuxContainerUser {
                uid: user.uid().into(),
                gid: user.gid().into(),
                supplemental_groups: user
                    .additional_gids()
                    .as_ref()
                    .map(|all| all.iter().copied().map(i64::from).collect()),
            });
        let memory = self.memory.container_mut(name);
        memory.user = user;
        memory.restart_count = attempt;
        memory.probed_id = id.to_owned();
        memory.started = false;
        memory.ready = false;
    }

    /// Marks the container's postStart hook as done, so that probing begins. A container without
    /// probes then becomes ready.
    fn end_post_start(&mut self, name: &str) {
        let id = self
            .memory
            .container(name)
            .map(|memory| memory.probed_id.clone())
            .unwrap_or_default();
        self.memory.container_mut(name).hook_done_id = id;
    }

    /// Logs a failed operation, records the failure for the status, and sets the back-off for a
    /// retry. A postStart hook is not retried.
    fn record_failure(&mut self, operation: Operation, failure: Failure) {
        let now = Timestamp::now();
        tracing::warn!(
            pod = spec::long_name(&self.pod),
            operation = operation.name(),
            error = failure.message,
            "a step of the pod failed"
        );
        match &operation {
            Operation::EnsureImage(name) => {
                let name = name.clone();
                self.fail_image(&name, failure, now);
                return;
            }
            Operation::StartContainer(name) => self.fail_start(name.clone(), &failure),
            Operation::PostStart(name) => {
                self.fail_post_start(name.clone(), &failure);
                return;
            }
            Operation::StopContainer(name) => {
                self.memory.stopping.remove(name);
            }
            Operation::CreateSandbox if !failure.retry => {
                self.reject_after_admission(failure.reason.as_ref(), now)
            }
            Operation::MountVolumes => self.reject_after_admission(
                failure
                    .reason
                    .as_ref()
                    .filter(|one| one.reason == ATTACHMENT_LIMIT),
                now,
            ),
            Operation::Resize => self.memory.resize_failure = Some(failure.message),
            _ => {}
        }
        let policy = if operation == Operation::MountVolumes {
            backoff::VOLUMES
        } else {
            backoff::SYNC
        };
        self.memory.retry_later(operation, now, policy);
    }

    /// Fails a pod that a device plugin or a CSI driver has rejected, as if admission had rejected
    /// it. Does nothing for `None`.
    fn reject_after_admission(&mut self, rejection: Option<&Reason>, now: Timestamp) {
        let Some(rejection) = rejection else { return };
        let mut owners = self.pod.metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.controller == Some(true));
        self.factory.silent_until =
            owner.map(|owner| self.context().late_rejections.lock().add(&owner.uid, now));
        self.terminate_pod(admission::verdict(rejection));
    }

    /// Records that the image pull for container `name` failed, and extends its back-off.
    fn fail_image(&mut self, name: &str, failure: Failure, now: Timestamp) {
        let previous = match self.memory.images.get(name) {
            Some(ImageState::Failed { backoff, .. }) => Some(*backoff),
            _ => None,
        };
        let backoff = Backoff::after_failure(previous, now, backoff::IMAGE_PULL);
        let reason = failure
            .reason
            .unwrap_or_else(|| Reason::new("ErrImagePull", failure.message));
        self.memory.images.insert(
            name.to_owned(),
            ImageState::Failed {
                reason,
                backoff,
                retry: failure.retry,
            },
        );
        if failure.retry {
            // The error shows first, the wait for the next attempt soon after.
            self.schedule_pull_backoff(name);
        }
    }

    /// Records why container `name` failed to start, and forgets its image so that the next attempt
    /// ensures it again.
    fn fail_start(&mut self, name: String, failure: &Failure) {
        if let Some(container) = &failure.container {
            self.seen.put_container(Container::from(container.as_ref()));
            let memory = self.memory.container_mut(&name);
            memory.restart_count = container.attempt;
        }
        self.memory.images.remove(&name);
        let reason = failure.reason.clone();
        let reason =
            reason.unwrap_or_else(|| Reason::new("RunContainerError", failure.message.clone()));
        self.memory.start_failures.insert(name, reason);
    }

    /// Marks container `name` to be stopped because its postStart hook failed.
    fn fail_post_start(&mut self, name: String, failure: &Failure) {
        let id = self
            .memory
            .container(&name)
            .map(|memory| memory.probed_id.clone())
            .unwrap_or_default();
        self.memory
            .container_mut(&name)
            .hook_done_id
            .clone_from(&id);
        let verdict = Verdict {
            container_id: id,
            message: "FailedPostStartHook".to_owned(),
            grace: None,
        };
        self.memory.condemned.insert(name.clone(), verdict);
        if let Some(reason) = &failure.reason {
            self.memory.start_failures.insert(name, reason.clone());
        }
    }
}
