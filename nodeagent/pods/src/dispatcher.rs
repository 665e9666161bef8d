//! Hands each pod's news to its actor: makes actors for new pods, lets go of those that are done.

mod devices;
mod files;
mod resize;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::informer::{Event, Informer};
use keelson_process::supervision::{Escalation, Spec, supervise};
use keelson_process::{BoxError, supervised};
use nodeagent_resources::events::{PodEvents, Reason};
use nodeagent_resources::spec;
use nodeagent_runtime as runtime;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::actor::{Factory, Pending};
use super::admission::{self, Host};
use super::allocation::{self, Allocation};
use super::execute::Turns;
use super::link::Link;
use super::memory::{NODE_SHUTDOWN, PREEMPTING, PodVerdict};
use super::message::Message;
use super::static_pods::Files;
use super::{cgroups, mirrors, state_file};
use crate::context::Context;
use crate::retry::rejections;

/// How many messages may queue for a pod's actor. The dispatcher waits when a mailbox is full.
const MAILBOX_CAPACITY: usize = 256;
/// How long a pod's actor may spend on one message before its supervisor considers it stuck.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// Timeout for fetching the current Node before a pod is rejected because of the cached one. The
/// dispatcher is blocked meanwhile.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A shared registry of the pods on this node, through which other parts of the agent look pods up
/// and send messages to their actors.
#[derive(Clone, Default)]
pub struct Directory {
    pods: Arc<Mutex<HashMap<String, (Newest, Link)>>>,
}

/// The newest version of a pod, shared with its actor's factory.
type Newest = Arc<Mutex<Arc<Pod>>>;

impl Directory {
    /// Returns the newest version of every pod that has an actor.
    pub fn all(&self) -> Vec<Arc<Pod>> {
        self.pods
            .lock()
            .values()
            .map(|(newest, _)| newest.lock().clone())
            .collect()
    }

    /// Returns the pod with this namespace and name, if it is on this node.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.all()
            .into_iter()
            .find(|pod| spec::namespace(pod) == namespace && spec::name(pod) == name)
    }

    /// Sends a message to the actor of the pod with this UID. The message is dropped if there is no
    /// such actor.
    pub async fn send(&self, uid: &str, message: Message) {
        let link = self.pods.lock().get(uid).map(|(_, link)| link.clone());
        if let Some(link) = link {
            link.send(message).await;
        }
    }
}

/// The dispatcher's state for one pod that has an actor.
struct Entry {
    link: Link,
    newest: Newest,
    /// The resources that the node has granted. They differ from the spec while a resize is
    /// pending.
    allocation: Allocation,
    pending: Pending,
    /// True if admission rejected the pod. It then uses no node resources, even if the API does not
    /// show it as failed yet.
    refused: bool,
}

/// Runs the pod dispatcher and the mirror pod loop until the process stops, or until the pod watch
/// or the runtime's events end.
#[keelson_process::boxed]
pub async fn run(
    context: Context,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    directory: Directory,
) -> Result<(), BoxError> {
    let mut runtime_events = context.runtime.events();
    let (finished, mut done) = mpsc::unbounded_channel();
    let mut dispatcher = Dispatcher {
        context: context.clone(),
        pods: pods.clone(),
        nodes,
        apparmor: admission::has_apparmor(),
        entries: HashMap::new(),
        rejections: rejections::Rejections::default(),
        directory,
        finished,
        files: Files::new(context.node.static_pods.clone(), &context.node.name),
        manifest_pods: Vec::new(),
        mirrored: watch::Sender::default(),
        weights: Vec::new(),
    };
    dispatcher.recover_static_pods().await?;
    let mirrored = dispatcher.mirrored.subscribe();
    tokio::select! {
        () = supervised!("mirror-pods", mirrors::run(context.clone(), pods.clone(), mirrored.clone())) => Ok(()),
        outcome = supervised!("pod-dispatcher", dispatcher.serve(&mut runtime_events, &mut done)) => outcome,
    }
}

/// Returns false for most changes of a pod's status, which leave the node's allocated resources as
/// they are.
fn may_change_resources(change: &Event<Pod>) -> bool {
    let Event::Applied {
        old: Some(old),
        new,
    } = change
    else {
        return true;
    };
    spec::uid(old) != spec::uid(new)
        || old.spec != new.spec
        || spec::has_ended(old) != spec::has_ended(new)
}

/// Admits pods, keeps one actor for each, and routes API and runtime events to these actors.
struct Dispatcher {
    context: Context,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    apparmor: bool,
    entries: HashMap<String, Entry>,
    rejections: rejections::Rejections,
    directory: Directory,
    /// Actors send their pod's UID here when they are done.
    finished: mpsc::UnboundedSender<String>,
    files: Files,
    /// The static pods as they were read last.
    manifest_pods: Vec<Arc<Pod>>,
    /// The static pods that have an actor.
    mirrored: watch::Sender<Vec<Arc<Pod>>>,
    /// The CPU weights last applied to the QoS class cgroups, by cgroup path.
    weights: Vec<(String, runtime::Resources)>,
}

impl Dispatcher {
    /// Runs the dispatcher's event loop. Until the pod informer has synced, only static pods are
    /// managed.
    async fn serve(
        &mut self,
        runtime_events: &mut runtime::EventReceiver,
        done: &mut mpsc::UnboundedReceiver<String>,
    ) -> Result<(), BoxError> {
        let (context, pods) = (self.context.clone(), self.pods.clone());
        let mut changes = pods.subscribe();
        let mut silent_shims = context.runtime.silent_shims();
        let mut is_synced = false;
        self.resync_actors().await;
        loop {
            tokio::select! {
                synced = pods.synced(), if !is_synced => {
                    if !synced {
                        return Ok(());
                    }
                    is_synced = true;
                    changes = pods.subscribe();
                    self.recover_pods(&pods).await?;
                    self.release_orphaned_devices();
                }
                change = changes.next(), if is_synced => {
                    let Some(change) = change else { return Ok(()) };
                    let affects_others = may_change_resources(&change);
                    self.pod_changed(change).await;
                    if self.retry_deferred_resizes().await || affects_others {
                        self.update_qos_cgroups();
                    }
                }
                () = self.files.changed() => {
                    self.manifest_pods = self.files.read();
                    self.sync_static_pods().await;
                    self.update_qos_cgroups();
                }
                event = runtime_events.recv() => match event {
                    Some(event) => self.runtime_changed(event).await,
                    None => return Err("the container runtime's events ended".into()),
                },
                Ok(shim) = silent_shims.recv() => self.report_silent_shim(&shim),
                due = context.csi.due() => for uid in due {
                    self.send(&uid, Message::SourcesChanged).await;
                },
                affected = context.devices.affected_pods() => for uid in affected {
                    self.send(&uid, Message::Wake).await;
                },
                Some(uid) = done.recv() => self.remove_actor(&uid).await,
                () = context.process.shutdown.begun() => return Ok(()),
            }
        }
    }

    /// Tells the actor of each non-static pod to resync, or that its pod is gone. The actors
    /// outlive a panic of the event loop, which may have lost events for them. At the first start
    /// there are no such actors.
    async fn resync_actors(&self) {
        let store = self.pods.store();
        for (uid, entry) in &self.entries {
            let pod = entry.newest.lock().clone();
            if !spec::is_static(&pod) {
                let present = store.get(spec::namespace(&pod), spec::name(&pod));
                let is_there = present.is_some_and(|present| spec::uid(present) == uid);
                entry
                    .link
                    .send(if is_there {
                        Message::Resync
                    } else {
                        Message::Gone
                    })
                    .await;
            }
        }
    }

    /// Updates the CPU weights of the Burstable and BestEffort cgroups from the requests of the
    /// admitted pods.
    fn update_qos_cgroups(&mut self) {
        let weights = cgroups::of_classes(&self.context.node.cgroup_root, &self.admitted_pods());
        for (group, resources) in weights
            .iter()
            .filter(|weight| !self.weights.contains(weight))
        {
            if let Err(error) = self.context.runtime.limit_pod(group, resources) {
                tracing::warn!(group, %error, "cannot weigh a class of pods by its requests");
            }
        }
        self.weights = weights.into();
    }

    /// Starts actors for the pods that have a state file or a sandbox from an earlier run of the
    /// agent. Pods that the API no longer has are cleaned up by their actors.
    async fn recover_pods(&mut self, pods: &Informer<Pod>) -> Result<(), BoxError> {
        let store = pods.store();
        let wanted: HashMap<&str, &Arc<Pod>> = store
            .values()
            .filter(|pod| !spec::is_mirror(pod))
            .map(|pod| (spec::uid(pod), pod))
            .collect();
        let mut saved = state_file::all_pods(&self.context.node.root_dir)?;
        saved.retain(|pod| !spec::is_static(pod));
        let sandboxes = self.context.runtime.sandboxes().await?;
        let mut known: Vec<String> = saved.iter().map(|pod| spec::uid(pod).to_owned()).collect();
        known.extend(sandboxes.iter().map(|sandbox| sandbox.pod.uid.clone()));
        for uid in &known {
            if let Some(pod) = wanted.get(uid.as_str()) {
                self.start_actor((*pod).clone(), true, false, None);
            }
        }
        for pod in known
            .iter()
            .filter_map(|uid| wanted.get(uid.as_str()).copied())
        {
            // The pod may have been resized while the agent was down.
            self.apply(pod.clone()).await;
        }
        for pod in saved
            .into_iter()
            .filter(|pod| !wanted.contains_key(spec::uid(pod)))
        {
            tracing::info!(
                pod = spec::long_name(&pod),
                "was deleted while the agent was away"
            );
            self.start_actor(Arc::new(pod), true, true, None);
        }
        for sandbox in sandboxes {
            if !wanted.contains_key(sandbox.pod.uid.as_str())
                && !self.entries.contains_key(&sandbox.pod.uid)
            {
                tracing::info!(sandbox = sandbox.id, "belongs to no pod, removing");
                // An actor removes the sandbox, because its shim may hang.
                let runtime::PodIdentity {
                    namespace,
                    name,
                    uid,
                } = sandbox.pod;
                let metadata = ObjectMeta {
                    namespace: Some(namespace),
                    name: Some(name),
                    uid: Some(uid),
                    ..ObjectMeta::default()
                };
                self.start_actor(
                    Arc::new(Pod {
                        metadata,
                        ..Pod::default()
                    }),
                    true,
                    true,
                    None,
                );
            }
        }
        Ok(())
    }

    /// Routes an event of the pod informer to the pod's actor, and starts an actor for a new pod.
    async fn pod_changed(&mut self, change: Event<Pod>) {
        let is_of_a_mirror = match &change {
            Event::Applied { old, new } => old.iter().chain([new]).any(|pod| spec::is_mirror(pod)),
            Event::Deleted(pod) => spec::is_mirror(pod),
            Event::Resync => true,
        };
        if is_of_a_mirror {
            self.forward_mirror_pods().await;
        }
        match change {
            Event::Applied { old, new } => {
                if let Some(old) = old.filter(|old| spec::uid(old) != spec::uid(&new)) {
                    self.send(spec::uid(&old), Message::Gone).await;
                }
                if !spec::is_mirror(&new) {
                    self.apply(new).await;
                }
            }
            Event::Deleted(pod) => {
                // The last version tells how much grace the deletion left.
                if let Some(entry) = self.entries.get(spec::uid(&pod)) {
                    *entry.newest.lock() = pod.clone();
                }
                let uid = spec::uid(&pod).to_owned();
                self.send(&uid, Message::Pod(pod)).await;
                self.send(&uid, Message::Gone).await;
            }
            Event::Resync => self.resync().await,
        }
    }

    /// Makes up for events that the informer has dropped: ends the pods that it no longer has, and
    /// applies all others.
    async fn resync(&mut self) {
        let store = self.pods.store();
        let present = Vec::from_iter(store.values().filter(|pod| !spec::is_mirror(pod)).cloned());
        for (uid, entry) in &self.entries {
            let is_static = spec::is_static(&entry.newest.lock());
            if !is_static && !present.iter().any(|pod| spec::uid(pod) == uid) {
                self.send(uid, Message::Gone).await;
            }
        }
        for pod in present {
            self.apply(pod).await;
        }
    }

    /// Sends an updated pod to its actor, after deciding on any resize. For a new pod, runs
    /// admission and starts an actor.
    async fn apply(&mut self, pod: Arc<Pod>) {
        match self.entries.get(spec::uid(&pod)) {
            Some(_) => {
                let pod = self.allocate(&pod);
                let Some(entry) = self.entries.get(spec::uid(&pod)) else {
                    return;
                };
                *entry.newest.lock() = pod.clone();
                let link = entry.link.clone();
                link.send(Message::Pod(pod)).await;
            }
            None => {
                let rejection = self.check_admission(&pod).await;
                self.start_actor(pod, false, false, rejection);
            }
        }
    }

    /// Runs admission for a new pod. Returns why it is rejected, or `None` if it is admitted; a
    /// critical pod may preempt others. Pods are checked one at a time, so each check counts the
    /// pods admitted before.
    async fn check_admission(&self, pod: &Pod) -> Option<PodVerdict> {
        if let Some(ended) = admission::ended_elsewhere(pod) {
            return Some(ended);
        }
        if spec::is_deleted(pod) {
            return None;
        }
        if self.context.is_shutting_down() {
            return Some(self.reject(
                pod,
                &Reason::new(
                    NODE_SHUTDOWN,
                    "Pod was rejected as the node is shutting down.",
                ),
            ));
        }
        if let Some(rejection) = admission::under_pressure(pod, *self.context.pressure.borrow()) {
            return Some(self.reject(pod, &rejection));
        }
        let others = self.admitted_pods();
        if let Some(rejection) = self.lacking_devices(pod, &others) {
            return Some(self.reject(pod, &rejection));
        }
        let facts = &self.context.node;
        let host = |node| Host {
            node,
            allocatable: &facts.allocatable,
            apparmor: self.apparmor,
            selinux: admission::enforces_selinux(),
            sysctls: &facts.unsafe_sysctls,
        };
        let known = self
            .nodes
            .get("", &facts.name)
            .map(|node| self.without_devices(node));
        let mut rejection = admission::rejection(pod, host(known.as_deref()), &others)?;
        let newest;
        if admission::rejection(pod, host(None), &others).is_none() {
            // Only the cached Node causes the rejection, and the scheduler may have seen a newer
            // version.
            let nodes = self.context.client.all::<Node>();
            let fetched = tokio::time::timeout(NODE_TIMEOUT, nodes.get(&facts.name))
                .await
                .ok()
                .and_then(Result::ok);
            newest = fetched.map(|node| self.without_devices(Arc::new(node)));
            rejection = admission::rejection(pod, host(newest.as_deref()), &others)?;
        }
        let Some(victims) = admission::victims(pod, host(known.as_deref()), &others) else {
            return Some(self.reject(pod, &rejection));
        };
        for victim in victims {
            self.preempt(&victim).await;
        }
        None
    }

    /// Tells a pod's actor to terminate it to make room for a critical pod, and emits an event.
    async fn preempt(&self, pod: &Pod) {
        let message = "Preempted in order to admit critical pod".to_owned();
        PodEvents::new(&self.context.recorder, pod).pod_warning(PREEMPTING, &message);
        let verdict = PodVerdict {
            reason: PREEMPTING.to_owned(),
            message,
            grace: None,
            refused: false,
        };
        self.send(spec::uid(pod), Message::Condemned(verdict)).await;
    }

    /// Logs a pod's rejection, emits a warning event, and returns the verdict for the pod's status.
    fn reject(&self, pod: &Pod, rejection: &Reason) -> PodVerdict {
        tracing::info!(
            pod = spec::long_name(pod),
            reason = rejection.reason,
            message = rejection.message,
            "refused"
        );
        PodEvents::new(&self.context.recorder, pod)
            .pod_warning(&rejection.reason, &rejection.message);
        admission::verdict(rejection)
    }

    /// Returns the pods that use node resources, with their allocated resources filled in. As in
    /// the scheduler, a pod stops counting when it leaves the API or shows as ended there, even if
    /// its actor is still cleaning up.
    fn admitted_pods(&self) -> Vec<Arc<Pod>> {
        let given = |pod: &Arc<Pod>| {
            let entry = self
                .entries
                .get(spec::uid(pod))
                .filter(|entry| !entry.refused)?;
            Some(allocation::applied(pod, &entry.allocation))
        };
        let (store, own) = (self.pods.store(), self.static_pods());
        store
            .values()
            .chain(&own)
            .filter(|pod| !spec::has_ended(pod))
            .filter_map(given)
            .collect()
    }

    /// Starts a supervised actor for the pod unless it has one. `known` means that the pod may have
    /// state on this node to recover, and `gone` that it has been deleted. A rejected pod gets an
    /// actor too, which reports the rejection.
    fn start_actor(
        &mut self,
        pod: Arc<Pod>,
        known: bool,
        gone: bool,
        rejection: Option<PodVerdict>,
    ) {
        let uid = spec::uid(&pod).to_owned();
        if self.entries.contains_key(&uid) {
            return;
        }
        let link = Link::default();
        let allocation = if known {
            allocation::reported(&pod)
        } else {
            allocation::asked(&pod)
        };
        let pod = allocation::applied(&pod, &allocation);
        let pending = Pending::default();
        let newest = Arc::new(Mutex::new(pod.clone()));
        let refused = rejection.is_some();
        let owner = pod
            .metadata
            .owner_references
            .iter()
            .flatten()
            .find(|owner| owner.controller == Some(true));
        let owner = owner.filter(|_| refused && !spec::has_ended(&pod));
        let factory = Factory {
            silent_until: owner
                .map(|owner| self.rejections.add(&owner.uid, jiff::Timestamp::now())),
            context: self.context.clone(),
            link: link.clone(),
            newest: newest.clone(),
            known: Arc::new(AtomicBool::new(known)),
            turns: Turns::default(),
            gone,
            pending: pending.clone(),
            rejection,
            finished: self.finished.clone(),
        };
        let terms = Spec::new(format!(
            "pod {}/{}",
            spec::namespace(&pod),
            spec::name(&pod)
        ))
        .mailbox_capacity(MAILBOX_CAPACITY)
        .stuck_after(STUCK_AFTER)
        .escalation(Escalation::StopActor);
        link.connect(supervise(&self.context.process, terms, move || {
            factory.make()
        }));
        self.directory
            .pods
            .lock()
            .insert(uid.clone(), (newest.clone(), link.clone()));
        self.entries.insert(
            uid,
            Entry {
                link,
                newest,
                allocation,
                pending,
                refused,
            },
        );
    }

    /// Forwards a container's or sandbox's exit to the pod's actor, and a resync to all actors.
    async fn runtime_changed(&self, event: runtime::Event) {
        match event {
            runtime::Event::ContainerStarted { .. } => {}
            runtime::Event::ContainerExited {
                pod_uid,
                container_id,
            } => {
                self.send(&pod_uid, Message::ContainerChanged(container_id))
                    .await;
            }
            runtime::Event::SandboxExited {
                pod_uid,
                sandbox_id,
            } => {
                self.send(&pod_uid, Message::SandboxChanged(sandbox_id))
                    .await;
            }
            runtime::Event::Resync => {
                for entry in self.entries.values() {
                    entry.link.send(Message::Resync).await;
                }
            }
        }
    }

    /// Emits a ShimNotResponding event for the pod whose containerd shim hangs.
    fn report_silent_shim(&self, shim: &runtime::SilentShim) {
        if let Some(entry) = self.entries.get(&shim.pod_uid) {
            PodEvents::new(&self.context.recorder, &entry.newest.lock())
                .pod_warning("ShimNotResponding", shim.message);
        }
    }

    /// Sends a message to the actor of the pod with this UID, if there is one.
    async fn send(&self, uid: &str, message: Message) {
        if let Some(entry) = self.entries.get(uid) {
            entry.link.send(message).await;
        }
    }

    /// Drops the actor of a finished pod. For a static pod, starts any successor that was waiting.
    async fn remove_actor(&mut self, uid: &str) {
        self.directory.pods.lock().remove(uid);
        let Some(entry) = self.entries.remove(uid) else {
            return;
        };
        entry.link.cut();
        let was_static = spec::is_static(&entry.newest.lock());
        if was_static {
            self.sync_static_pods().await;
        }
    }
}
