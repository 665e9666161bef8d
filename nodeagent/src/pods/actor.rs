//! A pod's actor: takes messages in, keeps the three inputs of the planner up to date, lets the planner decide and the
//! executor act.
//!
//! The actor itself never waits for containerd, a registry or the API server: operations run as tasks and come back as
//! a message. An actor that is made anew begins from what containerd and the pod's state file say.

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
use keelson_process::supervision::Role;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use self::saver::Saver;
use super::execute::{Job, Turns};
use super::link::Link;
use super::memory::{Memory, Operation, PodVerdict};
use super::message::{Done, Failure, Message};
use super::observation::Observation;
use super::plan::{self, Action, Plan};
use super::references::PodReferences;
use super::{allocation, cgroups, deadline, state_file};
use crate::context::Context;
use crate::events::{PodEvents, Reason};
use crate::probes::Kind;
use crate::probes::worker::Worker;
use crate::volumes::claimed;
use crate::{runtime, spec, volumes};

/// Shared with the dispatcher, who decides it.
pub type Pending = Arc<Mutex<Option<Reason>>>;

/// What makes a pod's actor, also anew.
#[derive(Clone)]
pub struct Factory {
    pub context: Context,
    pub link: Link,
    /// The newest version of the pod that was seen.
    pub newest: Arc<Mutex<Arc<Pod>>>,
    /// The runtime or the state directory may already know of the pod.
    pub known: Arc<AtomicBool>,
    pub turns: Turns,
    /// The API server has no such pod (it was deleted while the agent was dead).
    pub gone: bool,
    /// Why the pod has not been given what it asks for since it was resized.
    pub pending: Pending,
    /// The pod was not let in.
    pub refusal: Option<PodVerdict>,
    /// The API does not hear of that before.
    pub silent_until: Option<Timestamp>,
    /// Told when nothing of the pod is left to be done.
    pub finished: tokio::sync::mpsc::UnboundedSender<String>,
}

impl Factory {
    pub fn make(&self) -> PodActor {
        let pod = self.newest.lock().clone();
        // From its second incarnation on, the actor has to find out what the first one did.
        let known = self.known.swap(true, Ordering::AcqRel);
        let memory = Memory { gone_from_api: self.gone, ..Memory::default() };
        let directory = state_file::directory(&self.context.node.root_dir, spec::uid(&pod));
        PodActor {
            saver: Saver::new(directory.clone()),
            directory,
            events: PodEvents::new(&self.context.recorder, &pod),
            references: Arc::new(self.context.references.watch(&pod, &self.link)),
            reported: pod.status.clone().unwrap_or_default(),
            reported_version: spec::version(&pod).to_owned(),
            // A mirror may tell of an earlier life of its pod.
            wanted: pod.status.clone().filter(|_| !spec::is_static(&pod)).unwrap_or_default(),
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
            volume_watch: None,
            done: false,
        }
    }
}

pub struct PodActor {
    factory: Factory,
    known: bool,
    pod: Arc<Pod>,
    directory: PathBuf,
    events: PodEvents,
    references: Arc<PodReferences>,
    seen: Observation,
    memory: Memory,
    saver: Saver,
    /// The newest sandbox, as the runtime wants it back.
    sandbox: Option<runtime::Sandbox>,
    held_back: BTreeMap<String, Reason>,
    tasks: BTreeMap<Operation, Task>,
    counter: u64,
    probes: BTreeMap<(String, Kind), (String, Worker)>,
    alarm: Option<Task>,
    volume_watch: Option<AbortOnDropHandle<()>>,
    /// The last status that the API server took, and the pod's version from then.
    reported: PodStatus,
    reported_version: String,
    /// The status as it is.
    wanted: PodStatus,
    done: bool,
}

/// Work under way; dropping it gives it up.
struct Task {
    number: u64,
    _handle: AbortOnDropHandle<()>,
}

// Its name in earlier releases.
#[doc(hidden)]
pub use PodActor as PodRole;

impl Role for PodActor {
    type Mail = Message;

    async fn started(&mut self) -> Result<(), BoxError> {
        if self.known {
            self.recover().await?;
        }
        if let Some(rejection) = &self.factory.refusal {
            self.memory.durable.verdict = Some(rejection.clone());
        }
        self.memory.durable.start_time.get_or_insert_with(|| {
            let known = self.pod.status.as_ref().and_then(|status| status.start_time.clone());
            known.map_or_else(Timestamp::now, |time| time.0)
        });
        // Now, so that it goes to the disk with the start time and needs no synced write of its own.
        self.memory.durable.resources.get_or_insert_with(|| allocation::whole(&self.pod));
        // Earlier releases kept the volumes, the shared memory and the cgroup of a pod that had ended.
        if self.memory.durable.sandbox_released && volumes::all(&self.directory).exists() {
            self.begin(Action::StopSandbox { id: self.sandbox.as_ref().map(|sandbox| sandbox.id.clone()) });
        }
        self.reconcile();
        Ok(())
    }

    async fn handle(&mut self, message: Message) -> Result<(), BoxError> {
        match message {
            Message::Pod(pod) => self.update_pod(pod),
            Message::Gone => self.memory.gone_from_api = true,
            Message::Condemned(verdict) => self.condemn_pod(verdict),
            Message::ContainerChanged(id) => self.observe_container(&id).await?,
            Message::SandboxChanged(id) => self.observe_sandbox(&id).await?,
            Message::Resync => self.recover().await?,
            Message::Finished(operation, number, outcome) => self.finish(operation, number, *outcome),
            Message::Probe(report) => self.heed_probe(report),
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

    /// A pod that is at its end already keeps the reason that it has.
    fn condemn_pod(&mut self, verdict: PodVerdict) {
        let over = plan::is_ending(&self.pod, &self.memory) || plan::is_complete(&self.pod, &self.seen, &self.memory);
        if !over {
            self.memory.durable.verdict = Some(verdict);
        }
    }

    fn update_pod(&mut self, pod: Arc<Pod>) {
        // Labels and annotations show in downward API volumes.
        let visible = pod.metadata.labels != self.pod.metadata.labels
            || pod.metadata.annotations != self.pod.metadata.annotations;
        let before = std::mem::replace(&mut self.pod, pod);
        if spec::api_uid(&before) != spec::api_uid(&self.pod) {
            self.report_anew();
        }
        self.heed_others_status();
        self.memory.is_resized |= cgroups::of_pod(&before) != cgroups::of_pod(&self.pod);
        for name in spec::changed_images(&before, &self.pod) {
            // Neither what was pulled nor how often that failed says anything of another image.
            let operation = Operation::EnsureImage(name.clone());
            self.give_up(&operation);
            self.memory.retries.remove(&operation);
            self.memory.images.remove(&name);
            if let Some(instance) = self.seen.current(&name).filter(|instance| instance.is_running()) {
                self.memory.container_mut(&name).replaced_id = instance.id.clone();
            }
        }
        if spec::ephemeral_containers(&before).len() != spec::ephemeral_containers(&self.pod).len() {
            // They may name ConfigMaps and Secrets that nobody watches yet.
            self.references = Arc::new(self.context().references.watch(&self.pod, &self.factory.link));
        }
        if visible {
            self.refresh_sources();
        }
    }

    /// Volumes are brought up to date, and starts that lacked something are tried again at once.
    fn refresh_sources(&mut self) {
        self.memory.volumes_ready &= !self.has_changing_volumes();
        self.memory
            .retries
            .retain(|operation, _| !matches!(operation, Operation::MountVolumes | Operation::StartContainer(_)));
        if self.memory.is_running(&Operation::MountVolumes) {
            // It may have read the old content: begin again.
            self.give_up(&Operation::MountVolumes);
        }
    }

    fn has_changing_volumes(&self) -> bool {
        spec::spec(&self.pod).volumes.iter().flatten().any(|volume| {
            volume.config_map.is_some()
                || volume.secret.is_some()
                || volume.projected.is_some()
                || volume.downward_api.is_some()
                || claimed::path(&self.directory, volume).is_some()
        })
    }

    fn wake(&mut self) {
        self.alarm = None;
        let due = self.context().tokens.renew_at(spec::uid(&self.pod)).is_some_and(|due| due <= Timestamp::now());
        if due && self.memory.volumes_ready {
            self.refresh_sources();
        }
        self.show_pull_backoff(Timestamp::now());
    }

    /// Plans, acts, reports. Quick, and may be called at any time.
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
        let over = plan::is_ending(&self.pod, &self.memory) || plan::is_complete(&self.pod, &self.seen, &self.memory);
        if over && self.memory.ending_since.is_none() {
            self.memory.ending_since = Some(now);
            self.give_up_for_the_end();
        }
        let Plan { actions, wake_at, mut held_back } = plan::plan(&self.pod, &self.seen, &self.memory, now);
        held_back.extend(self.held_back_until_now(&actions));
        self.announce_backoff(&held_back);
        self.held_back = held_back;
        let (deletion, actions): (Vec<Action>, Vec<Action>) =
            actions.into_iter().partition(|action| *action == Action::Delete);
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

    /// What only makes sense for a pod that goes on.
    fn give_up_for_the_end(&mut self) {
        let pointless: Vec<Operation> = self
            .memory
            .running
            .iter()
            .filter(|operation| {
                matches!(operation, Operation::EnsureImage(_) | Operation::PostStart(_) | Operation::MountVolumes)
            })
            .cloned()
            .collect();
        for operation in pointless {
            self.give_up(&operation);
        }
        self.memory.retries.clear();
    }

    fn give_up(&mut self, operation: &Operation) {
        self.tasks.remove(operation);
        self.memory.running.remove(operation);
    }

    /// Containers that are on their way after a back-off: as from the kubelet, one hears of that until they run.
    fn held_back_until_now(&self, actions: &[Action]) -> BTreeMap<String, Reason> {
        let is_under_way = |operation: Operation| {
            self.memory.is_running(&operation) || actions.iter().any(|action| operation_of(action) == operation)
        };
        let is_starting = |name: &str| {
            is_under_way(Operation::EnsureImage(name.into())) || is_under_way(Operation::StartContainer(name.into()))
        };
        let mut until_now = self.held_back.clone();
        until_now.retain(|name, _| is_starting(name));
        until_now
    }

    fn announce_backoff(&self, held_back: &BTreeMap<String, Reason>) {
        for name in held_back.keys().filter(|name| !self.held_back.contains_key(*name)) {
            let pod = spec::long_name(&self.pod);
            self.events.warning(name, "BackOff", &format!("Back-off restarting failed container {name} in pod {pod}"));
        }
    }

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

    fn begin(&mut self, action: Action) {
        let operation = operation_of(&action);
        let mut job = self.job();
        match &action {
            Action::StartContainer { container, attempt, crash } => {
                let unused =
                    self.seen.current(container).filter(|instance| !instance.is_running() && instance.exit().is_none());
                job.leftover = unused.map(|instance| instance.id.clone());
                self.note_start(container, *attempt, *crash);
                let resources = spec::find_container(&self.pod, container).map(|(container, _)| &container.resources);
                let resources = resources.map(|resources| resources.clone().unwrap_or_default());
                let memory = self.memory.container_mut(container);
                memory.resources = resources;
                memory.whole = Some(allocation::whole(&self.pod));
            }
            Action::StopContainer { container, deadline, .. } => {
                job.hook_tried = self.memory.stopping.contains_key(container);
                self.memory.stopping.insert(container.clone(), *deadline);
                self.give_up(&Operation::PostStart(container.clone()));
            }
            Action::Resize { .. } => self.memory.is_resized = false,
            Action::StopSandbox { .. } => self.volume_watch = None,
            _ => {}
        }
        tracing::debug!(pod = spec::long_name(&self.pod), operation = operation.name(), "begins");
        // A write must not meet the removal of its directory.
        let saver = (action == Action::CleanUp).then(|| self.saver.clone());
        self.spawn(operation, async move {
            if let Some(saver) = saver {
                saver.flush().await;
            }
            job.run(action).await
        });
    }

    /// Runs an operation off the arbiter; its end comes back as a message, whatever its end is.
    fn spawn(&mut self, operation: Operation, work: impl Future<Output = Result<Done, Failure>> + Send + 'static) {
        self.counter += 1;
        let number = self.counter;
        let link = self.factory.link.clone();
        let tasks = self.context().tasks.clone();
        let ended = operation.clone();
        let runner = tasks.clone();
        let handle = tasks.spawn(async move {
            // A task of its own, so that a panic is an outcome and not the end of the pod.
            let inner = AbortOnDropHandle::new(runner.spawn(work));
            let outcome = inner.await.unwrap_or_else(|error| Err(Failure::new(format!("broke off: {error}"))));
            link.send(Message::Finished(ended, number, Box::new(outcome))).await;
        });
        self.memory.running.insert(operation.clone());
        self.tasks.insert(operation, Task { number, _handle: AbortOnDropHandle::new(handle) });
    }

    /// The one timer of the pod: the planner's, or a token's renewal.
    fn set_alarm(&mut self, wake_at: Option<Timestamp>, now: Timestamp) {
        // One that is overdue is being seen to with a back-off of its own, or belongs to a pod that has ended.
        let is_settled = self.memory.volumes_ready && self.memory.ending_since.is_none();
        let renewal = self.context().tokens.renew_at(spec::uid(&self.pod)).filter(|_| is_settled);
        let report = self.memory.retries.get(&Operation::ReportStatus).map(|backoff| backoff.until());
        let report = report.max(self.factory.silent_until).filter(|until| *until > now);
        let next = wake_at.into_iter().chain(renewal).chain(report).min();
        self.alarm = next.map(|instant| {
            let wait = Duration::try_from(instant.duration_since(now)).unwrap_or_default();
            let link = self.factory.link.clone();
            let handle = self.context().tasks.spawn(async move {
                // A millisecond more, so that the clock is past the instant for certain.
                tokio::time::sleep(wait + Duration::from_millis(1)).await;
                link.send(Message::Wake).await;
            });
            Task { number: 0, _handle: AbortOnDropHandle::new(handle) }
        });
    }

    fn save(&mut self) {
        let exists = self.memory.prepared && !self.memory.cleaned && !self.memory.is_running(&Operation::CleanUp);
        if exists {
            self.saver.save(&self.memory.durable, &self.context().tasks);
        }
    }

    fn finish_if_done(&mut self) {
        if self.memory.cleaned && self.memory.gone_from_api {
            self.done = true;
            self.tasks.clear();
            self.probes.clear();
            self.alarm = None;
            // The dispatcher has gone: so has the whole agent.
            let _ = self.factory.finished.send(spec::uid(&self.pod).to_owned());
        }
    }
}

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
