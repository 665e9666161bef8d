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
use crate::events::{PodEvents, Reason};
use crate::retry::rejections;
use crate::{runtime, spec};

/// Messages that wait for a pod at most; the dispatcher waits when one is that far behind.
const MAILBOX: usize = 256;
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// How long all pods wait for the API server to show the Node of one that may have to be refused.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the agent knows to be on this node; for those that the dispatcher does not know.
#[derive(Clone, Default)]
pub struct Directory {
    pods: Arc<Mutex<HashMap<String, (Newest, Link)>>>,
}

/// The newest version of a pod, shared with its actor's factory.
type Newest = Arc<Mutex<Arc<Pod>>>;

impl Directory {
    pub fn all(&self) -> Vec<Arc<Pod>> {
        self.pods.lock().values().map(|(newest, _)| newest.lock().clone()).collect()
    }

    /// The pod of a name on this node.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.all().into_iter().find(|pod| spec::namespace(pod) == namespace && spec::name(pod) == name)
    }

    /// To a pod's actor; dropped if there is none.
    pub async fn send(&self, uid: &str, message: Message) {
        let link = self.pods.lock().get(uid).map(|(_, link)| link.clone());
        if let Some(link) = link {
            link.send(message).await;
        }
    }
}

struct Entry {
    link: Link,
    newest: Newest,
    /// What the pod was given, and why that is not what it asks for now.
    allocation: Allocation,
    pending: Pending,
    /// It was not let in, so it takes nothing of the node, whatever the API says of it yet.
    refused: bool,
}

/// Runs until the process stops, or until the watch or the runtime's events end.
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
        in_files: Vec::new(),
        mirrored: watch::Sender::default(),
        weights: Vec::new(),
    };
    dispatcher.take_up_files().await?;
    let mirrored = dispatcher.mirrored.subscribe();
    tokio::select! {
        () = supervised!("mirror-pods", mirrors::run(context.clone(), pods.clone(), mirrored.clone())) => Ok(()),
        outcome = supervised!("pod-dispatcher", dispatcher.serve(&mut runtime_events, &mut done)) => outcome,
    }
}

struct Dispatcher {
    context: Context,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    apparmor: bool,
    entries: HashMap<String, Entry>,
    rejections: rejections::Rejections,
    directory: Directory,
    finished: mpsc::UnboundedSender<String>,
    files: Files,
    /// The static pods as they were read last.
    in_files: Vec<Arc<Pod>>,
    /// The static pods that have an actor.
    mirrored: watch::Sender<Vec<Arc<Pod>>>,
    /// What the cgroups of the classes were given last.
    weights: Vec<(String, runtime::Resources)>,
}

impl Dispatcher {
    /// Until the API server has shown its pods, only the static ones are looked after.
    async fn serve(
        &mut self,
        runtime_events: &mut runtime::EventReceiver,
        done: &mut mpsc::UnboundedReceiver<String>,
    ) -> Result<(), BoxError> {
        let (context, pods) = (self.context.clone(), self.pods.clone());
        let mut changes = pods.subscribe();
        let mut silent_shims = context.runtime.silent_shims();
        let mut is_synced = false;
        self.make_up_for_restart().await;
        loop {
            tokio::select! {
                synced = pods.synced(), if !is_synced => {
                    if !synced {
                        return Ok(());
                    }
                    is_synced = true;
                    changes = pods.subscribe();
                    self.take_up(&pods).await?;
                    self.release_orphaned_devices();
                }
                change = changes.next(), if is_synced => {
                    let Some(change) = change else { return Ok(()) };
                    self.pod_changed(change).await;
                    self.resize_waiting().await;
                    self.weigh_classes();
                }
                () = self.files.changed() => {
                    self.in_files = self.files.read();
                    self.follow_files().await;
                    self.weigh_classes();
                }
                event = runtime_events.recv() => match event {
                    Some(event) => self.runtime_changed(event).await,
                    None => return Err("the container runtime's events ended".into()),
                },
                Ok(shim) = silent_shims.recv() => self.warn_of(&shim),
                due = context.csi.due() => for uid in due {
                    self.send(&uid, Message::SourcesChanged).await;
                },
                affected = context.devices.affected_pods() => for uid in affected {
                    self.send(&uid, Message::Wake).await;
                },
                Some(uid) = done.recv() => self.let_go(&uid).await,
                () = context.process.shutdown.begun() => return Ok(()),
            }
        }
    }

    /// The pods' actors outlive a panic of this loop, which may have taken news for them with it. At first there are no such actors
    /// but those of static pods.
    async fn make_up_for_restart(&self) {
        let store = self.pods.store();
        for (uid, entry) in &self.entries {
            let pod = entry.newest.lock().clone();
            if !spec::is_static(&pod) {
                let present = store.get(spec::namespace(&pod), spec::name(&pod));
                let is_there = present.is_some_and(|present| spec::uid(present) == uid);
                entry.link.send(if is_there { Message::Resync } else { Message::Gone }).await;
            }
        }
    }

    fn weigh_classes(&mut self) {
        let weights = cgroups::of_classes(&self.context.node.cgroup_root, &self.let_in());
        for (group, resources) in weights.iter().filter(|weight| !self.weights.contains(weight)) {
            if let Err(error) = self.context.runtime.limit_pod(group, resources) {
                tracing::warn!(group, %error, "cannot weigh a class of pods by its requests");
            }
        }
        self.weights = weights.into();
    }

    /// What was on the node when the agent began: pods of the API that were started before, and pods that went away
    /// while the agent was dead.
    async fn take_up(&mut self, pods: &Informer<Pod>) -> Result<(), BoxError> {
        let store = pods.store();
        let wanted: HashMap<&str, &Arc<Pod>> =
            store.values().filter(|pod| !spec::is_mirror(pod)).map(|pod| (spec::uid(pod), pod)).collect();
        let mut saved = state_file::all_pods(&self.context.node.root_dir)?;
        saved.retain(|pod| !spec::is_static(pod));
        let sandboxes = self.context.runtime.sandboxes().await?;
        let mut known: Vec<String> = saved.iter().map(|pod| spec::uid(pod).to_owned()).collect();
        known.extend(sandboxes.iter().map(|sandbox| sandbox.pod.uid.clone()));
        for uid in &known {
            if let Some(pod) = wanted.get(uid.as_str()) {
                self.admit((*pod).clone(), true, false, None);
            }
        }
        for pod in known.iter().filter_map(|uid| wanted.get(uid.as_str()).copied()) {
            // What it asked for while the agent was away.
            self.apply(pod.clone()).await;
        }
        for pod in saved.into_iter().filter(|pod| !wanted.contains_key(spec::uid(pod))) {
            tracing::info!(pod = spec::long_name(&pod), "was deleted while the agent was away");
            self.admit(Arc::new(pod), true, true, None);
        }
        for sandbox in sandboxes {
            if !wanted.contains_key(sandbox.pod.uid.as_str()) && !self.entries.contains_key(&sandbox.pod.uid) {
                tracing::info!(sandbox = sandbox.id, "belongs to no pod, removing");
                // An actor does that, since its shim may hang.
                let runtime::PodIdentity { namespace, name, uid } = sandbox.pod;
                let metadata = ObjectMeta {
                    namespace: Some(namespace),
                    name: Some(name),
                    uid: Some(uid),
                    ..ObjectMeta::default()
                };
                self.admit(Arc::new(Pod { metadata, ..Pod::default() }), true, true, None);
            }
        }
        Ok(())
    }

    async fn pod_changed(&mut self, change: Event<Pod>) {
        let is_of_a_mirror = match &change {
            Event::Applied { old, new } => old.iter().chain([new]).any(|pod| spec::is_mirror(pod)),
            Event::Deleted(pod) => spec::is_mirror(pod),
            Event::Resync => false,
        };
        if is_of_a_mirror {
            self.show_mirrors().await;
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
            Event::Resync => {}
        }
    }

    async fn apply(&mut self, pod: Arc<Pod>) {
        match self.entries.get(spec::uid(&pod)) {
            Some(_) => {
                let pod = self.allocate(&pod);
                let Some(entry) = self.entries.get(spec::uid(&pod)) else { return };
                *entry.newest.lock() = pod.clone();
                let link = entry.link.clone();
                link.send(Message::Pod(pod)).await;
            }
            None => {
                let rejection = self.evaluate(&pod).await;
                self.admit(pod, false, false, rejection);
            }
        }
    }

    /// Whether a pod that is new to this node has to be refused. One after the other: the next one sees what became of
    /// this one.
    async fn evaluate(&self, pod: &Pod) -> Option<PodVerdict> {
        if let Some(ended) = admission::ended_elsewhere(pod) {
            return Some(ended);
        }
        if spec::is_deleted(pod) {
            return None;
        }
        if self.context.is_shutting_down() {
            return Some(
                self.refuse(pod, &Reason::new(NODE_SHUTDOWN, "Pod was rejected as the node is shutting down.")),
            );
        }
        if let Some(rejection) = admission::under_pressure(pod, *self.context.pressure.borrow()) {
            return Some(self.refuse(pod, &rejection));
        }
        let others = self.let_in();
        if let Some(rejection) = self.lacking_devices(pod, &others) {
            return Some(self.refuse(pod, &rejection));
        }
        let facts = &self.context.node;
        let host = |node| Host {
            node,
            allocatable: &facts.allocatable,
            apparmor: self.apparmor,
            sysctls: &facts.unsafe_sysctls,
        };
        let known = self.nodes.get("", &facts.name).map(|node| self.without_devices(node));
        let mut rejection = admission::rejection(pod, host(known.as_deref()), &others)?;
        let newest;
        if admission::rejection(pod, host(None), &others).is_none() {
            // The Node alone speaks against the pod, and the scheduler may have seen a newer one.
            let nodes = self.context.client.all::<Node>();
            let fetched = tokio::time::timeout(NODE_TIMEOUT, nodes.get(&facts.name)).await.ok().and_then(Result::ok);
            newest = fetched.map(|node| self.without_devices(Arc::new(node)));
            rejection = admission::rejection(pod, host(newest.as_deref()), &others)?;
        }
        let Some(victims) = admission::victims(pod, host(known.as_deref()), &others) else {
            return Some(self.refuse(pod, &rejection));
        };
        for victim in victims {
            self.preempt(&victim).await;
        }
        None
    }

    async fn preempt(&self, pod: &Pod) {
        let message = "Preempted in order to admit critical pod".to_owned();
        PodEvents::new(&self.context.recorder, pod).pod_warning(PREEMPTING, &message);
        let verdict = PodVerdict { reason: PREEMPTING.to_owned(), message, grace: None, refused: false };
        self.send(spec::uid(pod), Message::Condemned(verdict)).await;
    }

    fn refuse(&self, pod: &Pod, rejection: &Reason) -> PodVerdict {
        tracing::info!(pod = spec::long_name(pod), reason = rejection.reason, message = rejection.message, "refused");
        PodEvents::new(&self.context.recorder, pod).pod_warning(&rejection.reason, &rejection.message);
        admission::verdict(rejection)
    }

    /// The pods that take something of the node: as the scheduler counts them, those that the API has and does not show
    /// as ended, whatever their actors are still about.
    fn let_in(&self) -> Vec<Arc<Pod>> {
        let given = |pod: &Arc<Pod>| {
            let entry = self.entries.get(spec::uid(pod)).filter(|entry| !entry.refused)?;
            Some(allocation::applied(pod, &entry.allocation))
        };
        let (store, own) = (self.pods.store(), self.static_pods());
        store.values().chain(&own).filter(|pod| !spec::has_ended(pod)).filter_map(given).collect()
    }

    fn admit(&mut self, pod: Arc<Pod>, known: bool, gone: bool, rejection: Option<PodVerdict>) {
        let uid = spec::uid(&pod).to_owned();
        if self.entries.contains_key(&uid) {
            return;
        }
        let link = Link::default();
        let allocation = if known { allocation::reported(&pod) } else { allocation::asked(&pod) };
        let pod = allocation::applied(&pod, &allocation);
        let pending = Pending::default();
        let newest = Arc::new(Mutex::new(pod.clone()));
        let refused = rejection.is_some();
        let owner = pod.metadata.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        let owner = owner.filter(|_| refused && !spec::has_ended(&pod));
        let factory = Factory {
            silent_until: owner.map(|owner| self.rejections.add(&owner.uid, jiff::Timestamp::now())),
            context: self.context.clone(),
            link: link.clone(),
            newest: newest.clone(),
            known: Arc::new(AtomicBool::new(known)),
            turns: Turns::default(),
            gone,
            pending: pending.clone(),
            refusal: rejection,
            finished: self.finished.clone(),
        };
        let terms = Spec::new(format!("pod {}/{}", spec::namespace(&pod), spec::name(&pod)))
            .mailbox_capacity(MAILBOX)
            .stuck_after(STUCK_AFTER)
            .escalation(Escalation::StopRole);
        link.connect(supervise(&self.context.process, terms, move || factory.make()));
        self.directory.pods.lock().insert(uid.clone(), (newest.clone(), link.clone()));
        self.entries.insert(uid, Entry { link, newest, allocation, pending, refused });
    }

    async fn runtime_changed(&self, event: runtime::Event) {
        match event {
            runtime::Event::ContainerStarted { .. } => {}
            runtime::Event::ContainerExited { pod_uid, container_id } => {
                self.send(&pod_uid, Message::ContainerChanged(container_id)).await;
            }
            runtime::Event::SandboxExited { pod_uid, sandbox_id } => {
                self.send(&pod_uid, Message::SandboxChanged(sandbox_id)).await;
            }
            runtime::Event::Resync => {
                for entry in self.entries.values() {
                    entry.link.send(Message::Resync).await;
                }
            }
        }
    }

    fn warn_of(&self, shim: &runtime::SilentShim) {
        if let Some(entry) = self.entries.get(&shim.pod_uid) {
            PodEvents::new(&self.context.recorder, &entry.newest.lock()).pod_warning("ShimNotResponding", shim.message);
        }
    }

    async fn send(&self, uid: &str, message: Message) {
        if let Some(entry) = self.entries.get(uid) {
            entry.link.send(message).await;
        }
    }

    async fn let_go(&mut self, uid: &str) {
        self.directory.pods.lock().remove(uid);
        let Some(entry) = self.entries.remove(uid) else { return };
        entry.link.cut();
        let was_static = spec::is_static(&entry.newest.lock());
        if was_static {
            self.follow_files().await;
        }
    }
}
