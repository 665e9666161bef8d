//! A pod's actor: takes messages in, keeps the three inputs of the planner up to date, lets the
//! planner decide and the executor act.
//!
//! The actor itself never waits for containerd, a registry or the API server: operations run as
//! tasks and come back as a message. An actor that is made anew begins from what containerd and the
//! pod's state file say.

mod outcomes;
mod probing;
mod recovery;
mod reporting;
mod saver;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use keelson_process::BoxError;
use keelson_process::supervision::Actor;
use nodeagent_resources::events::{PodEvents, Reason};
use nodeagent_resources::volumes::claimed;
use nodeagent_resources::{spec, volumes};
use nodeagent_runtime as runtime;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use self::saver::Saver;
use super::execute::{Job, Turns};
use super::link::Link;
use super::memory::{ImageState, Memory, Operation, PodVerdict};
use super::message::{Done, Failure, Message};
use super::observation::Observation;
use super::plan::{self, Action, Plan};
use super::{allocation, cgroups, deadline, state_file};
use crate::context::Context;
use crate::probes::Kind;
use crate::probes::worker::Worker;
use crate::references::PodReferences;

/// The reason why a pod's resize is pending, or `None` if none is. The dispatcher sets it, and the
/// pod's actor reports it.
pub type Pending = Arc<Mutex<Option<Reason>>>;

/// Creates a pod's actor, at first and after each restart by the supervisor. Holds the state that
/// outlives a restart.
#[derive(Clone)]
pub struct Factory {
    pub context: Context,
    /// Sends messages to the pod's actor.
    pub link: Link,
    /// The newest version of the pod that was seen.
    pub newest: Arc<Mutex<Arc<Pod>>>,
    /// The runtime or the state directory may already know of the pod.
    pub known: Arc<AtomicBool>,
    pub turns: Turns,
    /// The API server has no such pod (it was deleted while the agent was dead).
    pub gone: bool,
    /// The reason why the pod's resize is pending, if it is.
    pub pending: Pending,
    /// The reason why admission rejected the pod, if it did.
    pub rejection: Option<PodVerdict>,
    /// The rejection is not reported to the API server before this time, which slows a controller
    /// that re-creates the pod.
    pub silent_until: Option<Timestamp>,
    /// Receives the pod's UID once the pod is cleaned up and gone from the API.
    pub finished: tokio::sync::mpsc::UnboundedSender<String>,
}

impl Factory {
    /// Creates an actor for the newest version of the pod.
    pub fn make(&self) -> PodActor {
        let pod = self.newest.lock().clone();
        // From its second incarnation on, the actor has to find out what the first one did.
        let known = self.known.swap(true, Ordering::AcqRel);
        let memory = Memory {
            gone_from_api: self.gone,
            ..Memory::default()
        };
        let directory = state_file::directory(&self.context.node.root_dir, spec::uid(&pod));
        PodActor {
            saver: Saver::new(directory.clone()),
            directory,
            events: PodEvents::new(&self.context.recorder, &pod),
            references: Arc::new(self.context.references.watch(&pod, &self.link)),
            reported: pod.status.clone().unwrap_or_default(),
            reported_version: spec::version(&pod).to_owned(),
            // The status of a mirror pod may describe an earlier run of its static pod.
            wanted: pod
                .status
                .clone()
                .filter(|_| !spec::is_static(&pod))
                .unwrap_or_default(),
            factory: self.clone(),
            known,
            pod,
            seen: Observation::default(),
            memory,
            sandbox: None,
            held_back: BTreeMap::new(),
            tasks: BTreeMap::new(),
            counter: 0,
            probes: BTreeMap::new(),
            alarm: None,
            report_at: None,
            volume_watch: None,
            done: false,
        }
    }
}

/// Drives one pod through its life on this node: starts the operations that the planner asks for,
/// runs probes, and reports the status.
pub struct PodActor {
    factory: Factory,
    /// True if the pod may already have state on this node, which the actor must recover when it
    /// starts.
    known: bool,
    pod: Arc<Pod>,
    directory: PathBuf,
    events: PodEvents,
    references: Arc<PodReferences>,
    /// The pod's sandboxes and containers as the runtime last showed them.
    seen: Observation,
    memory: Memory,
    saver: Saver,
    /// The newest sandbox, in the form that the runtime's methods take.
    sandbox: Option<runtime::Sandbox>,
    /// The containers in CrashLoopBackOff, by name.
    held_back: BTreeMap<String, Reason>,
    tasks: BTreeMap<Operation, Task>,
    /// The sequence number of the operation that was started last.
    counter: u64,
    /// The probe workers by container name and kind, each with the ID of the container that it
    /// probes.
    probes: BTreeMap<(String, Kind), (String, Worker)>,
    alarm: Option<Task>,
    volume_watch: Option<AbortOnDropHandle<()>>,
    /// The last status that the API server accepted. `reported_version` is the pod's
    /// resourceVersion from then.
    reported: PodStatus,
    reported_version: String,
    /// The current status, which may not have been reported yet.
    wanted: PodStatus,
    /// When a status that is about to be superseded is reported all the same.
    report_at: Option<Timestamp>,
    done: bool,
}

/// A running operation or timer. Dropping it aborts the task.
struct Task {
    /// Tells this run's outcome from that of a cancelled run of the same operation. Timers have 0.
    number: u64,
    _handle: AbortOnDropHandle<()>,
}

impl Actor for PodActor {
    type Message = Message;

    async fn started(&mut self) -> Result<(), BoxError> {
        if self.known {
            self.recover().await?;
        }
        if let Some(rejection) = &self.factory.rejection {
            self.memory.durable.verdict = Some(rejection.clone());
        }
        self.memory.durable.start_time.get_or_insert_with(|| {
            let known = self
                .pod
                .status
                .as_ref()
                .and_then(|status| status.start_time.clone());
            known.map_or_else(Timestamp::now, |time| time.0)
        });
        self.memory
            .durable
            .resources
            .get_or_insert_with(|| allocation::whole(&self.pod));
        // Earlier releases kept the volumes, the shared memory and the cgroup of a pod that had
        // ended.
        if self.memory.durable.sandbox_released && volumes::all(&self.directory).exists() {
            self.begin(Action::StopSandbox {
                id: self.sandbox.as_ref().map(|sandbox| sandbox.id.clone()),
            });
        }
        self.reconcile();
        Ok(())
    }

    async fn handle(&mut self, message: Message) -> Result<(), BoxError> {
        match message {
            Message::Pod(pod) => self.update_pod(pod),
            Message::Gone => self.memory.gone_from_api = true,
            Message::Condemned(verdict) => self.terminate_pod(verdict),
            Message::ContainerChanged(id) => self.observe_container(&id).await?,
            Message::SandboxChanged(id) => self.observe_sandbox(&id).await?,
            Message::Resync => self.recover().await?,
            Message::Finished(operation, number, outcome) => {
                self.finish_operation(operation, number, *outcome)
            }
            Message::Probe(report) => self.handle_probe_report(report),
            Message::SourcesChanged => self.refresh_sources(),
            Message::Wake => self.wake(),
        }
        self.reconcile();
        Ok(())
    }
}

impl PodActor {
    fn context(&self) -> &Context {
        &self.factory.context
    }

    /// Marks the pod to be stopped and failed with `verdict`. A pod that is already terminating or
    /// complete keeps its reason.
    fn terminate_pod(&mut self, verdict: PodVerdict) {
        let over = plan::is_ending(&self.pod, &self.memory)
            || plan::is_complete(&self.pod, &self.seen, &self.memory);
        if !over {
            self.memory.durable.verdict = Some(verdict);
        }
    }

    /// Adopts a new version of the pod, and invalidates the state that its changes affect: images,
    /// resources, watches and volumes.
    fn update_pod(&mut self, pod: Arc<Pod>) {
        // Labels and annotations show in downward API volumes.
        let visible = pod.metadata.labels != self.pod.metadata.labels
            || pod.metadata.annotations != self.pod.metadata.annotations;
        let before = std::mem::replace(&mut self.pod, pod);
        if spec::api_uid(&before) != spec::api_uid(&self.pod) {
            self.reset_reported_status();
        }
        self.adopt_external_status();
        self.memory.is_resized |= cgroups::of_pod(&before) != cgroups::of_pod(&self.pod);
        for name in spec::changed_images(&before, &self.pod) {
            // The pull state and the back-off of the old image do not apply to the new one.
            let operation = Operation::EnsureImage(name.clone());
            self.cancel(&operation);
            self.memory.retries.remove(&operation);
            self.memory.images.remove(&name);
            if let Some(instance) = self
                .seen
                .current(&name)
                .filter(|instance| instance.is_running())
            {
                self.memory.container_mut(&name).replaced_id = instance.id.clone();
            }
        }
        if spec::ephemeral_containers(&before).len() != spec::ephemeral_containers(&self.pod).len()
        {
            // New ephemeral containers may name ConfigMaps and Secrets that are not watched yet.
            self.references = Arc::new(
                self.context()
                    .references
                    .watch(&self.pod, &self.factory.link),
            );
        }
        if visible {
            self.refresh_sources();
        }
    }

    /// Marks the volumes for an update after one of their sources changed, and clears the back-off
    /// of mounts and container starts.
    fn refresh_sources(&mut self) {
        self.memory.volumes_ready &= !self.has_changing_volumes();
        self.memory.retries.retain(|operation, _| {
            !matches!(
                operation,
                Operation::MountVolumes | Operation::StartContainer(_)
            )
        });
        if self.memory.is_running(&Operation::MountVolumes) {
            // The running operation may have read the old content, so it must start over.
            self.cancel(&Operation::MountVolumes);
        }
    }

    /// Returns true if the pod has a volume that may need updates: ConfigMap, Secret, projected,
    /// downward API, PersistentVolumeClaim or CSI.
    fn has_changing_volumes(&self) -> bool {
        spec::spec(&self.pod)
            .volumes
            .iter()
            .flatten()
            .any(|volume| {
                volume.config_map.is_some()
                    || volume.secret.is_some()
                    || volume.projected.is_some()
                    || volume.downward_api.is_some()
                    || claimed::path(&self.directory, volume).is_some()
            })
    }

    /// Handles a timer: refreshes the volumes if a token is due for renewal, and moves failed pulls
    /// to ImagePullBackOff.
    fn wake(&mut self) {
        self.alarm = None;
        let due = self
            .context()
            .tokens
            .renew_at(spec::uid(&self.pod))
            .is_some_and(|due| due <= Timestamp::now());
        if due && self.memory.volumes_ready {
            self.refresh_sources();
        }
        self.show_pull_backoff(Timestamp::now());
    }

    /// Runs the planner, starts its actions, syncs the probes, saves the state and reports the
    /// status. Never waits, and may be called at any time.
    fn reconcile(&mut self) {
        if self.done {
            return;
        }
        let now = Timestamp::now();
        if self.memory.durable.verdict.is_none()
            && !plan::is_ending(&self.pod, &self.memory)
            && !plan::is_complete(&self.pod, &self.seen, &self.memory)
            && let Some(verdict) = deadline::verdict(&self.pod, &self.memory, now)
        {
            self.events.pod_normal("DeadlineExceeded", &verdict.message);
            self.memory.durable.verdict = Some(verdict);
        }
        plan::advance_restart_of_all(&self.pod, &self.seen, &mut self.memory, now);
        let over = plan::is_ending(&self.pod, &self.memory)
            || plan::is_complete(&self.pod, &self.seen, &self.memory);
        if over && self.memory.ending_since.is_none() {
            self.memory.ending_since = Some(now);
            self.cancel_startup_operations();
        }
        let Plan {
            actions,
            wake_at,
            mut held_back,
        } = plan::plan(&self.pod, &self.seen, &self.memory, now);
        held_back.extend(self.restarting_after_backoff(&actions));
        self.announce_backoff(&held_back);
        self.held_back = held_back;
        let (deletion, actions): (Vec<Action>, Vec<Action>) = actions
            .into_iter()
            .partition(|action| *action == Action::Delete);
        for action in actions {
            self.begin(action);
        }
        self.sync_probes();
        self.save();
        self.report(now);
        // The API learns how the pod ended before the pod leaves it.
        if self.is_reported() {
            deletion.into_iter().for_each(|action| self.begin(action));
        }
        self.set_alarm(wake_at, now);
        self.finish_if_done();
    }

    /// Cancels image pulls, postStart hooks and volume mounts, which a terminating pod does not
    /// need, and clears all retry back-offs.
    fn cancel_startup_operations(&mut self) {
        let pointless: Vec<Operation> = self
            .memory
            .running
            .iter()
            .filter(|operation| {
                matches!(
                    operation,
                    Operation::EnsureImage(_) | Operation::PostStart(_) | Operation::MountVolumes
                )
            })
            .cloned()
            .collect();
        for operation in pointless {
            self.cancel(&operation);
        }
        self.memory.retries.clear();
    }

    /// Aborts an operation if it is running. Its outcome will be ignored.
    fn cancel(&mut self, operation: &Operation) {
        self.tasks.remove(operation);
        self.memory.running.remove(operation);
    }

    /// Returns the containers that were in CrashLoopBackOff and are now being started. As with the
    /// kubelet, their status keeps that reason until they run.
    fn restarting_after_backoff(&self, actions: &[Action]) -> BTreeMap<String, Reason> {
        let is_under_way = |operation: Operation| {
            self.memory.is_running(&operation)
                || actions
                    .iter()
                    .any(|action| operation_of(action) == operation)
        };
        let is_starting = |name: &str| {
            is_under_way(Operation::EnsureImage(name.into()))
                || is_under_way(Operation::StartContainer(name.into()))
        };
        let mut until_now = self.held_back.clone();
        until_now.retain(|name, _| is_starting(name));
        until_now
    }

    /// Emits a BackOff event for each container that has just entered CrashLoopBackOff.
    fn announce_backoff(&self, held_back: &BTreeMap<String, Reason>) {
        for name in held_back
            .keys()
            .filter(|name| !self.held_back.contains_key(*name))
        {
            let pod = spec::long_name(&self.pod);
            self.events.warning(
                name,
                "BackOff",
                &format!("Back-off restarting failed container {name} in pod {pod}"),
            );
        }
    }

    /// Returns a snapshot of what an operation needs to run outside the actor.
    fn job(&self) -> Job {
        Job {
            context: self.context().clone(),
            pod: self.pod.clone(),
            directory: self.directory.clone(),
            events: self.events.clone(),
            references: self.references.clone(),
            turns: self.factory.turns.clone(),
            sandbox: self.sandbox.clone(),
            leftover: None,
            hook_tried: false,
        }
    }

    /// Records that an action has begun, and runs it as a background task.
    fn begin(&mut self, action: Action) {
        let operation = operation_of(&action);
        let (mut job, mut ensured_image) = (self.job(), None);
        match &action {
            Action::StartContainer {
                container,
                attempt,
                crash,
            } => {
                let unused = self
                    .seen
                    .current(container)
                    .filter(|instance| !instance.is_running() && instance.exit().is_none());
                job.leftover = unused.map(|instance| instance.id.clone());
                if let Some(ImageState::Ready { image_id }) = self.memory.images.get(container) {
                    let goes_by_id = nodeagent_images::is_pushed_image(image_id)
                        || self.references.saved.is_some();
                    ensured_image = goes_by_id.then(|| image_id.clone());
                }
                self.note_start(container, *attempt, *crash);
                let resources = spec::find_container(&self.pod, container)
                    .map(|(container, _)| &container.resources);
                let resources = resources.map(|resources| resources.clone().unwrap_or_default());
                let memory = self.memory.container_mut(container);
                memory.resources = resources;
                memory.whole = Some(allocation::whole(&self.pod));
            }
            Action::StopContainer {
                container,
                deadline,
                ..
            } => {
                job.hook_tried = self.memory.stopping.contains_key(container);
                self.memory.stopping.insert(container.clone(), *deadline);
                self.cancel(&Operation::PostStart(container.clone()));
            }
            Action::Resize { .. } => self.memory.is_resized = false,
            Action::StopSandbox { .. } => self.volume_watch = None,
            _ => {}
        }
        tracing::debug!(
            pod = spec::long_name(&self.pod),
            operation = operation.name(),
            "begins"
        );
        // The state file must not be written while its directory is being removed.
        let saver = (action == Action::CleanUp).then(|| self.saver.clone());
        self.spawn(operation, async move {
            if let Some(saver) = saver {
                saver.flush().await;
            }
            job.run(action, ensured_image).await
        });
    }

    /// Runs an operation as a task outside the actor's thread. Its outcome, even a panic, comes
    /// back as [`Message::Finished`].
    fn spawn(
        &mut self,
        operation: Operation,
        work: impl Future<Output = Result<Done, Failure>> + Send + 'static,
    ) {
        self.counter += 1;
        let number = self.counter;
        let link = self.factory.link.clone();
        let tasks = self.context().tasks.clone();
        let ended = operation.clone();
        let runner = tasks.clone();
        let handle = keelson_process::spawn_on(&tasks, async move {
            // The work has a task of its own, so that a panic fails only this operation.
            let inner = AbortOnDropHandle::new(keelson_process::spawn_on(&runner, work));
            let outcome = inner
                .await
                .unwrap_or_else(|error| Err(Failure::new(format!("broke off: {error}"))));
            link.send(Message::Finished(ended, number, Box::new(outcome)))
                .await;
        });
        self.memory.running.insert(operation.clone());
        self.tasks.insert(
            operation,
            Task {
                number,
                _handle: AbortOnDropHandle::new(handle),
            },
        );
    }

    /// Sets the pod's timer to the earliest of `wake_at`, the next token renewal, and the time when
    /// a delayed status report is due.
    fn set_alarm(&mut self, wake_at: Option<Timestamp>, now: Timestamp) {
        // An overdue renewal is either being retried with its own back-off, or belongs to a pod
        // that has ended.
        let is_settled = self.memory.volumes_ready && self.memory.ending_since.is_none();
        let renewal = self
            .context()
            .tokens
            .renew_at(spec::uid(&self.pod))
            .filter(|_| is_settled);
        let report = self
            .memory
            .retries
            .get(&Operation::ReportStatus)
            .map(|backoff| backoff.until());
        let report = report.max(self.factory.silent_until);
        let reports = [report, self.report_at]
            .into_iter()
            .flatten()
            .filter(|until| *until > now);
        let next = wake_at.into_iter().chain(renewal).chain(reports).min();
        self.alarm = next.map(|instant| {
            let wait = Duration::try_from(instant.duration_since(now)).unwrap_or_default();
            let link = self.factory.link.clone();
            let handle = keelson_process::spawn_on(&self.context().tasks, async move {
                // The extra millisecond ensures that the clock is past the instant.
                tokio::time::sleep(wait + Duration::from_millis(1)).await;
                link.send(Message::Wake).await;
            });
            Task {
                number: 0,
                _handle: AbortOnDropHandle::new(handle),
            }
        });
    }

    /// Queues a write of the pod's state file, unless the pod's directory does not exist or is
    /// being removed.
    fn save(&mut self) {
        let exists = self.memory.prepared
            && !self.memory.cleaned
            && !self.memory.is_running(&Operation::CleanUp);
        if exists && self.memory.durable.has_history() {
            self.saver.save(&self.memory.durable, &self.context().tasks);
        }
    }

    /// Stops all tasks and notifies the dispatcher, if the pod is both cleaned up and gone from the
    /// API.
    fn finish_if_done(&mut self) {
        if self.memory.cleaned && self.memory.gone_from_api {
            self.done = true;
            self.tasks.clear();
            self.probes.clear();
            self.alarm = None;
            // Sending fails only if the dispatcher is gone, and then the whole agent is stopping.
            let _ = self.factory.finished.send(spec::uid(&self.pod).to_owned());
        }
    }
}

/// Returns the key under which an action is tracked while it runs or backs off.
fn operation_of(action: &Action) -> Operation {
    match action {
        Action::Prepare => Operation::Prepare,
        Action::MountVolumes => Operation::MountVolumes,
        Action::CreateSandbox { .. } => Operation::CreateSandbox,
        Action::StopSandbox { .. } => Operation::StopSandbox,
        Action::RemoveSandbox { id } => Operation::RemoveSandbox(id.clone()),
        Action::EnsureImage { container } => Operation::EnsureImage(container.clone()),
        Action::StartContainer { container, .. } => Operation::StartContainer(container.clone()),
        Action::PostStart { container, .. } => Operation::PostStart(container.clone()),
        Action::StopContainer { container, .. } => Operation::StopContainer(container.clone()),
        Action::RemoveContainer { id } => Operation::RemoveContainer(id.clone()),
        Action::Resize { .. } => Operation::Resize,
        Action::CleanUp => Operation::CleanUp,
        Action::Delete => Operation::Delete,
    }
}
