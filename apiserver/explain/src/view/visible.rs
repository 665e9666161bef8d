//! The objects that one caller may read. All others look as if they were not there, and the report
//! says which kinds these were.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::Entry;
use apiserver_registry::{Kind, Registry};
use jiff::Timestamp;
use keelson_objects::meta;
use keelson_objects::selector::label::{Labels, Operator, Selector};
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::memory::Memory;
use crate::model::{Any, Event, Meta, Object, Stored, Time, non_empty};
use crate::objects::{EVENTS, PODS, Ref, Resource, mentions};

/// Only the newest events of an object are read.
const MAX_EVENTS: usize = 100;

/// All objects, and the caller's rights. In a server these are the watch cache and the authorizer.
pub trait Source {
    fn registry(&self) -> &Registry;
    fn require(&self, access: RequestInfo<'_>) -> Result<(), StatusError>;
    fn entry(&self, resource: Resource, namespace: &str, name: &str) -> Option<Arc<Entry>>;
    /// The empty namespace stands for all.
    fn scan(&self, resource: Resource, namespace: &str, visit: &mut dyn FnMut(&Arc<Entry>));
}

pub enum Lookup<T = Value> {
    Found(T),
    Missing,
    /// The caller may not know.
    Hidden,
}

impl<T> Lookup<T> {
    pub fn found(self) -> Option<T> {
        if let Lookup::Found(object) = self {
            Some(object)
        } else {
            None
        }
    }

    fn parse<Parsed>(self, parse: impl FnOnce(T) -> Option<Parsed>) -> Lookup<Parsed> {
        match self {
            Lookup::Missing => Lookup::Missing,
            other => other
                .found()
                .and_then(parse)
                .map_or(Lookup::Hidden, Lookup::Found),
        }
    }
}

/// Entries by the value of a label or a field.
type Index = Rc<HashMap<String, Vec<Arc<Entry>>>>;

pub struct Visible {
    pub(super) source: Box<dyn Source>,
    pub now: Timestamp,
    pub memory: Memory,
    /// Whether the caller may list, by group, resource and namespace.
    rights: RefCell<HashMap<[String; 3], bool>>,
    /// The indexes built so far, keyed by resource, namespace, and the indexed label or field.
    indexes: RefCell<HashMap<[String; 3], Index>>,
    notes: RefCell<BTreeSet<String>>,
}

impl Visible {
    pub fn new(source: impl Source + 'static, now: Timestamp, memory: Memory) -> Visible {
        let (rights, indexes, notes) = Default::default();
        Visible {
            source: Box::new(source),
            now,
            memory,
            rights,
            indexes,
            notes,
        }
    }

    pub fn require(&self, access: RequestInfo<'_>) -> Result<(), StatusError> {
        self.source.require(access)
    }

    pub fn may_list(&self, (group, resource): Resource, namespace: &str) -> bool {
        let within = |namespace: &str| {
            let mut rights = self.rights.borrow_mut();
            let decide = || {
                self.require(RequestInfo::list(group, resource, namespace))
                    .is_ok()
            };
            *rights
                .entry([group, resource, namespace].map(str::to_owned))
                .or_insert_with(decide)
        };
        within("") || (!namespace.is_empty() && within(namespace))
    }

    /// If the caller may not list them, the report says that it is incomplete.
    pub fn may_list_or_note(&self, resource: Resource, namespace: &str) -> bool {
        let may = self.may_list(resource, namespace);
        if !may {
            self.note(format!(
                "You may not list {}, so they were not checked.",
                resource.1
            ));
        }
        may
    }

    pub fn may_read(&self, resource: Resource, namespace: &str, name: &str) -> bool {
        self.may_list(resource, namespace)
            || self
                .require(RequestInfo::get(resource.0, resource.1, namespace, name))
                .is_ok()
    }

    /// What is observed of pods tells as much as their logs do, and takes the same right.
    pub fn may_observe(&self, namespace: &str) -> bool {
        let logs = RequestInfo {
            subresource: "log",
            ..RequestInfo::get("", "pods", namespace, "")
        };
        let key = ["", "pods/log", namespace].map(str::to_owned);
        let may_read_logs = *self
            .rights
            .borrow_mut()
            .entry(key)
            .or_insert_with(|| self.require(logs).is_ok());
        may_read_logs && self.may_list(PODS, namespace)
    }

    /// Adds something that the report says beside its findings.
    pub fn note(&self, text: impl Into<String>) {
        self.notes.borrow_mut().insert(text.into());
    }

    pub fn notes(&self) -> Vec<String> {
        self.notes.borrow().iter().cloned().collect()
    }

    pub fn entry(&self, resource: Resource, namespace: &str, name: &str) -> Lookup<Arc<Entry>> {
        if name.contains('/') || !self.may_read(resource, namespace, name) {
            return Lookup::Hidden;
        }
        self.source
            .entry(resource, namespace, name)
            .map_or(Lookup::Missing, Lookup::Found)
    }

    pub fn get(&self, resource: Resource, namespace: &str, name: &str) -> Lookup {
        self.entry(resource, namespace, name)
            .parse(|entry| entry.value().ok())
    }

    pub fn lookup<T: Object>(&self, resource: Resource, namespace: &str, name: &str) -> Lookup<T> {
        self.entry(resource, namespace, name)
            .parse(|entry| T::parse(entry.to_json()))
    }

    pub fn find<T: Stored>(&self, namespace: &str, name: &str) -> Option<T> {
        self.lookup(T::RESOURCE, namespace, name).found()
    }

    pub fn all<T: Stored>(&self, namespace: &str) -> impl Iterator<Item = T> + use<T> {
        T::each(self.entries_if_allowed(T::RESOURCE, namespace))
    }

    pub fn entries(&self, resource: Resource, namespace: &str) -> Vec<Arc<Entry>> {
        self.may_list_or_note(resource, namespace);
        self.entries_if_allowed(resource, namespace)
    }

    /// Leaves no note, for kinds that most callers may not list.
    pub fn entries_if_allowed(&self, resource: Resource, namespace: &str) -> Vec<Arc<Entry>> {
        if self.may_list(resource, namespace) {
            self.entries_unchecked(resource, namespace)
        } else {
            Vec::new()
        }
    }

    pub(super) fn entries_unchecked(&self, resource: Resource, namespace: &str) -> Vec<Arc<Entry>> {
        let mut entries = Vec::new();
        self.source.scan(resource, namespace, &mut |entry| {
            entries.push(entry.clone())
        });
        entries
    }

    /// Searches the namespaces in which the caller may list the resource, and leaves no note.
    pub fn search(
        &self,
        resource: Resource,
        namespace: &str,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Vec<Arc<Entry>> {
        let (mut entries, may_list_all) = (Vec::new(), self.may_list(resource, namespace));
        self.source.scan(resource, namespace, &mut |entry| {
            if is_wanted(entry) && (may_list_all || self.may_list(resource, entry.namespace())) {
                entries.push(entry.clone());
            }
        });
        entries
    }

    pub fn mentioning<T: Stored>(
        &self,
        namespace: &str,
        text: &str,
    ) -> impl Iterator<Item = T> + use<T> {
        T::each(self.search(T::RESOURCE, namespace, |entry| mentions(entry, text)))
    }

    /// Returns the kind in its preferred version.
    pub fn kind(&self, (group, resource): Resource) -> Result<Arc<Kind>, StatusError> {
        self.source
            .registry()
            .served_resource(group, resource)
            .ok_or_else(StatusError::no_such_resource)
    }

    pub fn kind_of(&self, object: &Value) -> Option<Arc<Kind>> {
        let (group, version) = meta::split_api_version(meta::api_version(object));
        self.source
            .registry()
            .present()
            .find_kind(group, version, meta::kind(object))
            .cloned()
    }

    pub fn kind_named(&self, group: &str, name: &str) -> Option<Arc<Kind>> {
        self.source
            .registry()
            .present()
            .iter()
            .find(|kind| kind.group == group && kind.kind == name)
            .cloned()
    }

    /// Returns every stored kind once.
    pub fn kinds(&self) -> Vec<Arc<Kind>> {
        let (kinds, mut seen) = (self.source.registry().present(), BTreeSet::new());
        let stored = kinds.iter().filter(|kind| kind.has_own_storage());
        stored
            .filter(|kind| seen.insert(kind.storage_prefix.to_string()))
            .cloned()
            .collect()
    }

    /// Returns true if a CustomResourceDefinition defines the kind. Discovery tells everybody as
    /// much.
    pub fn is_custom(&self, kind: &Kind) -> bool {
        self.source
            .entry(
                ("apiextensions.k8s.io", "customresourcedefinitions"),
                "",
                &kind.group_resource(),
            )
            .is_some()
    }

    fn index(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
        value: impl Fn(&Entry) -> Option<&str>,
    ) -> Index {
        let build = || {
            let mut index: HashMap<String, Vec<_>> = HashMap::new();
            self.source.scan(resource, namespace, &mut |entry| {
                let Some(value) = value(entry) else { return };
                match index.get_mut(value) {
                    Some(known) => known.push(entry.clone()),
                    None => drop(index.insert(value.to_owned(), vec![entry.clone()])),
                }
            });
            Rc::new(index)
        };
        self.indexes
            .borrow_mut()
            .entry([resource.1, namespace, name].map(str::to_owned))
            .or_insert_with(build)
            .clone()
    }

    /// Thousands of selectors in one namespace cost one pass for each label that they use.
    pub(super) fn selected_unchecked(
        &self,
        resource: Resource,
        namespace: &str,
        selector: &Selector,
    ) -> Vec<Arc<Entry>> {
        let mut candidates = match selector
            .requirements()
            .iter()
            .find(|it| matches!(it.operator(), Operator::Equals))
        {
            Some(exact) => {
                let index = self.index(resource, namespace, exact.key(), |entry| {
                    entry.label(exact.key())
                });
                exact
                    .values()
                    .iter()
                    .filter_map(|value| index.get(value))
                    .flatten()
                    .cloned()
                    .collect()
            }
            None => self.entries_unchecked(resource, namespace),
        };
        candidates.retain(|entry| selector.matches(entry.as_ref()));
        candidates
    }

    pub fn selected(
        &self,
        resource: Resource,
        namespace: &str,
        selector: &Selector,
    ) -> Vec<Arc<Entry>> {
        let may_list = self.may_list_or_note(resource, namespace);
        if may_list {
            self.selected_unchecked(resource, namespace, selector)
        } else {
            Vec::new()
        }
    }

    /// Selects by a field that the cache keeps beside each object, so that none is decompressed.
    fn with_field(
        &self,
        resource: Resource,
        namespace: &str,
        field: &str,
        value: &str,
    ) -> Vec<Arc<Entry>> {
        let Ok(kind) = self.kind(resource) else {
            return Vec::new();
        };
        // No label has a space in its key.
        let index = self.index(resource, namespace, &format!(" {field}"), |entry| {
            entry.field(&kind, field)
        });
        let entries = index.get(value).into_iter().flatten();
        entries
            .filter(|entry| self.may_list_or_note(resource, entry.namespace()))
            .cloned()
            .collect()
    }

    pub fn pods_on(&self, node: &str) -> Vec<Arc<Entry>> {
        self.with_field(PODS, "", "spec.nodeName", node)
    }

    /// Returns the object's events, the newest first.
    pub fn events(&self, object: &Meta) -> Vec<Event> {
        let namespace = non_empty(&object.namespace).unwrap_or("default");
        self.may_list_or_note(EVENTS, namespace);
        let mut entries = self.with_field(EVENTS, namespace, "involvedObject.uid", &object.uid);
        // Their times are in seconds. Their revisions are in order.
        entries.sort_by_key(|event| std::cmp::Reverse(event.revision()));
        self.memory.hold(Event::each(entries).take(MAX_EVENTS))
    }

    pub fn events_with_reason(&self, namespace: &str, reason: &str) -> Vec<Arc<Entry>> {
        if self.may_list(EVENTS, namespace) {
            self.with_field(EVENTS, namespace, "reason", reason)
        } else {
            Vec::new()
        }
    }

    /// Returns the owner that manages the object, if the caller may read it.
    pub fn controller(&self, object: &Meta) -> Option<Any> {
        let (owner, kind) = self.controller_unchecked(object)?;
        self.may_read((&kind.group, &kind.resource), &owner.namespace, &owner.name)
            .then_some(owner)
    }

    pub(super) fn controller_unchecked(&self, object: &Meta) -> Option<(Any, Arc<Kind>)> {
        let reference = object.controller()?;
        let kind = self.kind_named(
            meta::split_api_version(&reference.api_version).0,
            &reference.kind,
        )?;
        let namespace = if kind.namespaced() {
            &object.namespace
        } else {
            ""
        };
        let owner = Any::parse(
            self.source
                .entry((&kind.group, &kind.resource), namespace, &reference.name)?
                .to_json(),
        )?;
        (owner.uid == reference.uid).then_some((owner, kind))
    }

    /// Returns the object's controller, that one's, and so on. Owner references can form a circle.
    pub fn controllers(&self, object: &Meta) -> impl Iterator<Item = Any> + use<'_> {
        let owners = std::iter::successors(self.controller(object), |owner| self.controller(owner));
        owners.take(4).filter(|owner| owner.kind != "Node")
    }

    /// Returns what a person would edit: a pod's Deployment rather than its ReplicaSet.
    pub fn workload_of(&self, object: &Meta) -> Ref {
        self.controllers(object)
            .last()
            .map_or_else(|| object.to_ref(), |top| top.to_ref())
    }

    /// Returns the seconds since a time: zero for an absent one, and less for one that is to come.
    pub fn age(&self, time: Time) -> i64 {
        time.0.map_or(0, |then| self.now.as_second() - then)
    }
}
