//! The watch cache as one caller may read it, for code that runs on a thread of its own and may block.
//!
//! Whatever the caller may not read looks as if it were not there, and the report says which kinds these were.
//!
//! The cluster is private to this module and those below it, so `why`, `plan` and `trace` have no other way to an object. What a
//! decision needs of objects that the caller may not read, it gets from [`sealed`].

pub mod agent;
pub mod history;
pub mod nodes;
pub mod parties;
pub mod paths;
mod reader;
mod sealed;
pub mod servers;
mod services;
pub mod spans;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_core::turns::Turn;
use jiff::Timestamp;
use keelson_objects::meta;
use keelson_objects::selector::label::{Labels, Operator, Selector};
use keelson_objects::status::StatusError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Handle;

use super::advisers::{Adviser, Advisers};
use super::memory::Memory;
use super::objects::{EVENTS, PODS, Ref, Resource, mentions, seconds_since};
use crate::cache::Entry;
use crate::caller::Caller;
use crate::fields::Fields;
use crate::registry::Kind;
use crate::request_info::RequestInfo;
pub use reader::Reader;
pub use sealed::Sealed;
pub use services::Sender;

/// Of the work itself. It goes on when its client has left, and others wait for it.
const TIMEOUT: Duration = Duration::from_secs(30);

pub enum Lookup {
    Found(Value),
    Missing,
    /// The caller may not know.
    Hidden,
}

impl Lookup {
    pub fn found(self) -> Option<Value> {
        if let Lookup::Found(object) = self { Some(object) } else { None }
    }
}

/// Entries by a value of theirs.
type Index = Rc<HashMap<String, Vec<Arc<Entry>>>>;

pub struct View {
    caller: Caller,
    pub now: Timestamp,
    pub advisers: Arc<Advisers>,
    pub memory: Memory,
    runtime: Handle,
    deadline: Instant,
    /// Whether the caller may list, by group, resource and namespace.
    rights: RefCell<HashMap<[String; 3], bool>>,
    /// By resource, namespace, and the label or field.
    indexes: RefCell<HashMap<[String; 3], Index>>,
    notes: RefCell<BTreeSet<String>>,
}

/// Runs `work` on a blocking thread. If it has run out of memory on the way, its report lacks something, and is not sent.
pub async fn run<Report: Send + 'static>(
    turn: Turn,
    (caller, advisers, runtime): (Caller, Arc<Advisers>, Handle),
    work: impl FnOnce(&View) -> Result<Report, StatusError> + Send + 'static,
) -> Result<Report, StatusError> {
    let working = runtime.clone().spawn_blocking(move || {
        let (now, deadline) = (Timestamp::now(), Instant::now() + TIMEOUT);
        let (rights, indexes, notes) = Default::default();
        let (memory, _turn) = (Memory::of(&caller.user), turn);
        let view = View { caller, now, advisers, memory, runtime, deadline, rights, indexes, notes };
        let report = work(&view);
        view.memory.check().and(report)
    });
    working.await.map_err(StatusError::internal)?
}

impl View {
    /// Runs a future on the server's own threads, which have the connections to the store, and waits for it.
    pub fn wait<Output: Send + 'static>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<Output, StatusError>> + Send + 'static,
    ) -> Result<Output, StatusError> {
        let limit = limit.min(self.time_left());
        let done = self.runtime.block_on(self.runtime.spawn(async move { tokio::time::timeout(limit, work).await }));
        done.map_err(StatusError::internal)?.unwrap_or_else(|_| Err(StatusError::timeout("no response in time", 0)))
    }

    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub fn ask<Reply: DeserializeOwned>(
        &self,
        adviser: Adviser,
        question: &impl Serialize,
        limit: Duration,
    ) -> Result<Reply, StatusError> {
        self.memory.check()?;
        self.runtime.block_on(self.advisers.ask(adviser, question, limit.min(self.time_left())))
    }

    pub fn require(&self, access: RequestInfo<'_>) -> Result<(), StatusError> {
        self.runtime.block_on(self.caller.require(access))
    }

    pub fn may_list(&self, (group, resource): Resource, namespace: &str) -> bool {
        let within = |namespace: &str| {
            let mut rights = self.rights.borrow_mut();
            let decide = || self.require(RequestInfo::list(group, resource, namespace)).is_ok();
            *rights.entry([group, resource, namespace].map(str::to_owned)).or_insert_with(decide)
        };
        within("") || (!namespace.is_empty() && within(namespace))
    }

    pub fn may_read(&self, resource: Resource, namespace: &str, name: &str) -> bool {
        self.may_list(resource, namespace)
            || self.require(RequestInfo::get(resource.0, resource.1, namespace, name)).is_ok()
    }

    /// What is observed of pods tells as much as their logs do, and takes the same right.
    pub fn may_observe(&self, namespace: &str) -> bool {
        let logs = RequestInfo { subresource: "log", ..RequestInfo::get("", "pods", namespace, "") };
        let key = ["", "pods/log", namespace].map(str::to_owned);
        let may_read_logs = *self.rights.borrow_mut().entry(key).or_insert_with(|| self.require(logs).is_ok());
        may_read_logs && self.may_list(PODS, namespace)
    }

    /// Something that the report says beside its findings.
    pub fn note(&self, text: impl Into<String>) {
        self.notes.borrow_mut().insert(text.into());
    }

    pub fn notes(&self) -> Vec<String> {
        self.notes.borrow().iter().cloned().collect()
    }

    pub fn get(&self, resource: Resource, namespace: &str, name: &str) -> Lookup {
        if name.contains('/') || !self.may_read(resource, namespace, name) {
            return Lookup::Hidden;
        }
        self.get_unchecked(resource, namespace, name).map_or(Lookup::Missing, Lookup::Found)
    }

    fn get_unchecked(&self, (group, resource): Resource, namespace: &str, name: &str) -> Option<Value> {
        self.caller.cluster.cached(group, resource, namespace, name)?.value().ok()
    }

    /// Of one namespace, or with the empty one of all.
    pub fn entries(&self, resource: Resource, namespace: &str) -> Vec<Arc<Entry>> {
        if self.may_list_or_note(resource, namespace) {
            self.entries_unchecked(resource, namespace)
        } else {
            Vec::new()
        }
    }

    /// The same without a note, for kinds that most callers may not list.
    pub fn entries_if_allowed(&self, resource: Resource, namespace: &str) -> Vec<Arc<Entry>> {
        if self.may_list(resource, namespace) { self.entries_unchecked(resource, namespace) } else { Vec::new() }
    }

    fn entries_unchecked(&self, (group, resource): Resource, namespace: &str) -> Vec<Arc<Entry>> {
        let snapshot = self.caller.cluster.snapshot(group, resource);
        snapshot.iter().flat_map(|snapshot| snapshot.in_namespace(namespace)).cloned().collect()
    }

    /// Whether the caller may list them. If not, the report says that it is incomplete.
    pub fn may_list_or_note(&self, resource: Resource, namespace: &str) -> bool {
        let may = self.may_list(resource, namespace);
        if !may {
            self.note(format!("You may not list {}, so they were not checked.", resource.1));
        }
        may
    }

    pub fn list(&self, resource: Resource, namespace: &str) -> Vec<Value> {
        self.memory.hold(parsed(&self.entries(resource, namespace)))
    }

    /// Those with all of these texts in them, in the namespaces in which the caller may list them, without a note.
    pub fn mentioning(&self, resource: Resource, namespace: &str, texts: &[&str]) -> Vec<Arc<Entry>> {
        let mut entries = self.entries_unchecked(resource, namespace);
        entries.retain(|entry| {
            texts.iter().all(|text| mentions(entry, text)) && self.may_list(resource, entry.namespace())
        });
        entries
    }

    /// In its preferred version.
    pub fn kind(&self, (group, resource): Resource) -> Result<Arc<Kind>, StatusError> {
        self.caller.kind(group, resource)
    }

    pub fn kind_of(&self, object: &Value) -> Option<Arc<Kind>> {
        let (group, version) = meta::split_api_version(meta::api_version(object));
        self.caller.cluster.registry().present().find_kind(group, version, meta::kind(object)).cloned()
    }

    /// In the version of `kind`.
    ///
    /// # Errors
    /// The 403 that a `get` would meet.
    pub fn stored(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Option<Value>, StatusError> {
        match self.runtime.block_on(self.caller.get(kind, namespace, name)) {
            Err(error) if error.is_not_found() => Ok(None),
            entry => entry?.value().map(Some),
        }
    }

    /// Every stored kind, once.
    pub fn kinds(&self) -> Vec<Arc<Kind>> {
        let (kinds, mut seen) = (self.caller.cluster.registry().present(), BTreeSet::new());
        let stored = kinds.iter().filter(|kind| kind.answered_by.is_none() && kind.translation.is_none());
        stored.filter(|kind| seen.insert(kind.storage_prefix.to_string())).cloned().collect()
    }

    /// Whether a CustomResourceDefinition defines it. Discovery tells everybody as much.
    pub fn is_custom(&self, kind: &Kind) -> bool {
        let name = format!("{}.{}", kind.resource, kind.group);
        self.caller.cluster.cached("apiextensions.k8s.io", "customresourcedefinitions", "", &name).is_some()
    }

    pub fn kind_named(&self, group: &str, name: &str) -> Option<Arc<Kind>> {
        let kinds = self.caller.cluster.registry().present();
        kinds.iter().find(|kind| kind.group == group && kind.kind == name).cloned()
    }

    fn index(&self, resource: Resource, namespace: &str, name: &str, value: impl Fn(&Entry) -> Option<&str>) -> Index {
        let build = || {
            let mut index: HashMap<String, Vec<_>> = HashMap::new();
            for entry in self.entries_unchecked(resource, namespace) {
                let Some(value) = value(&entry) else { continue };
                match index.get_mut(value) {
                    Some(known) => known.push(entry.clone()),
                    None => drop(index.insert(value.to_owned(), vec![entry.clone()])),
                }
            }
            Rc::new(index)
        };
        self.indexes.borrow_mut().entry([resource.1, namespace, name].map(str::to_owned)).or_insert_with(build).clone()
    }

    /// Thousands of selectors in one namespace cost one pass for each label that they use.
    fn selected_unchecked(&self, resource: Resource, namespace: &str, selector: &Selector) -> Vec<Arc<Entry>> {
        let is_exact = |operator| matches!(operator, Operator::Equals);
        let mut candidates = match selector.requirements().iter().find(|it| is_exact(it.operator())) {
            Some(exact) => {
                let index = self.index(resource, namespace, exact.key(), |entry| entry.label(exact.key()));
                exact.values().iter().filter_map(|value| index.get(value)).flatten().cloned().collect()
            }
            None => self.entries_unchecked(resource, namespace),
        };
        candidates.retain(|entry| selector.matches(entry.as_ref()));
        candidates
    }

    pub fn selected(&self, resource: Resource, namespace: &str, selector: &Selector) -> Vec<Arc<Entry>> {
        if self.may_list_or_note(resource, namespace) {
            self.selected_unchecked(resource, namespace, selector)
        } else {
            Vec::new()
        }
    }

    /// Those that the owner selects, if it has a selector, and that name its UID.
    fn owned_unchecked(&self, resource: Resource, owner: &Value) -> Vec<Arc<Entry>> {
        let mut entries = self.selected_unchecked(resource, meta::namespace(owner), &selector_of(owner));
        entries.retain(|entry| !meta::uid(owner).is_empty() && mentions(entry, meta::uid(owner)));
        entries
    }

    pub fn owned(&self, resource: Resource, owner: &Value) -> Vec<Arc<Entry>> {
        if self.may_list_or_note(resource, meta::namespace(owner)) {
            self.owned_unchecked(resource, owner)
        } else {
            Vec::new()
        }
    }

    /// Of all namespaces in which the caller may list pods.
    pub fn pods_on(&self, node: &str) -> Vec<Value> {
        let Ok(kind) = self.kind(PODS) else { return Vec::new() };
        let mut pods = self.entries_unchecked(PODS, "");
        pods.retain(|pod| {
            pod.field(&kind, "spec.nodeName") == Some(node) && self.may_list_or_note(PODS, pod.namespace())
        });
        self.memory.keep(parsed(&pods))
    }

    /// The object's events, the newest first.
    pub fn events(&self, object: &Value) -> Vec<Value> {
        let namespace = Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty()).unwrap_or("default");
        let kind = self.caller.kind(EVENTS.0, EVENTS.1).ok().filter(|_| self.may_list_or_note(EVENTS, namespace));
        let Some(kind) = kind else { return Vec::new() };
        let index = self.index(EVENTS, namespace, " uid", |event| event.field(&kind, "involvedObject.uid"));
        let mut entries = index.get(meta::uid(object)).cloned().unwrap_or_default();
        // Their times are in seconds. Their revisions are in order.
        entries.sort_by_key(|event| std::cmp::Reverse(event.revision()));
        self.memory.hold(parsed(&entries))
    }

    /// The owner that manages the object, if the caller may read it.
    pub fn controller(&self, object: &Value) -> Option<Value> {
        let (owner, kind) = self.controller_unchecked(object)?;
        self.may_read((&kind.group, &kind.resource), meta::namespace(&owner), meta::name(&owner)).then_some(owner)
    }

    fn controller_unchecked(&self, object: &Value) -> Option<(Value, Arc<Kind>)> {
        let reference = meta::controller(object)?;
        let kind = self.kind_named(meta::split_api_version(reference.text("apiVersion")).0, reference.text("kind"))?;
        let namespace = if kind.namespaced() { meta::namespace(object) } else { "" };
        let owner = self.get_unchecked((&kind.group, &kind.resource), namespace, reference.text("name"))?;
        (meta::uid(&owner) == reference.text("uid")).then_some((owner, kind))
    }

    /// What a person would edit: a pod's Deployment rather than its ReplicaSet.
    pub fn workload_of(&self, object: &Value) -> Ref {
        let owners = std::iter::successors(self.controller(object), |owner| self.controller(owner));
        owners
            .take(4)
            .filter(|owner| meta::kind(owner) != "Node")
            .last()
            .map_or_else(|| Ref::of(object), |top| Ref::of(&top))
    }

    /// In seconds.
    pub fn age(&self, time: &str) -> i64 {
        seconds_since(time, self.now)
    }
}

pub fn parsed(entries: &[Arc<Entry>]) -> impl Iterator<Item = Value> {
    entries.iter().filter_map(|entry| entry.value().ok())
}

/// The selector in an object's spec, in either form. Without one, everything.
pub fn selector_of(object: &Value) -> Selector {
    let selector = object.sub("spec").sub("selector");
    let is_flat = matches!(meta::kind(object), "Service" | "ReplicationController");
    let selector = if is_flat { &serde_json::json!({ "matchLabels": selector }) } else { selector };
    Selector::from_value(selector).ok().filter(|_| !selector.is_null()).unwrap_or_else(Selector::everything)
}
