//! What the nodes, the API servers and the history have seen. Each is asked when it is first needed, and once for a request.

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use apiserver_core::observed::Observed;
use jiff::SignedDuration;
use keelson_wire::node::listeners_response::Listener;

use crate::cache::Entry;
use crate::model::Pod;
use crate::objects::{Ref, Resource, values_after};
use crate::view::Visible;
use crate::view::components::Components;
use crate::view::history::Change;
use crate::view::nodes::OfNodes;

/// How far back a change counts as recent.
const RECENT: SignedDuration = SignedDuration::from_hours(1);
const MAX_RECENT_CHANGES: &str = "500";
const MAX_CHANGES_PER_OBJECT: &str = "100";
/// Objects whose own history is read.
const MAX_HISTORIES: usize = 30;
/// Pods whose agents are asked what they listen on.
const MAX_INSPECTIONS: usize = 60;
/// Workloads of which one pod gets a closer look, although its status is well.
const MAX_WORKLOADS: usize = 3;

pub struct Sources<'a> {
    pub view: &'a Visible,
    pub ask: &'a dyn Components,
    /// The empty namespace stands for all.
    pub namespace: &'a str,
    known: Known,
}

#[derive(Default)]
struct Known {
    nodes: OnceCell<OfNodes>,
    servers: OnceCell<Observed>,
    recent: OnceCell<Vec<Change>>,
    histories: RefCell<HashMap<Ref, Rc<[Change]>>>,
    /// The key is the pod's UID.
    listeners: RefCell<HashMap<String, Option<Rc<[Listener]>>>>,
    /// For each workload, the UID of the pod that stands for it.
    samples: RefCell<HashMap<Ref, String>>,
    noticed: OnceCell<Noticed>,
}

/// What makes a pod worth a look although its status is well.
#[derive(Default)]
struct Noticed {
    uids: HashSet<String>,
    /// For each namespace, the names of pods with denied requests, and of ConfigMaps and Secrets that have changed.
    names: HashMap<String, HashSet<String>>,
}

impl<'a> Sources<'a> {
    pub fn new(view: &'a Visible, ask: &'a dyn Components, namespace: &'a str) -> Sources<'a> {
        Sources { view, ask, namespace, known: Known::default() }
    }

    pub fn nodes(&self) -> &OfNodes {
        self.known.nodes.get_or_init(|| {
            if self.view.may_observe(self.namespace) {
                return self.ask.nodes(self.namespace, false);
            }
            self.view.note("You may not read the logs of pods, so their lookups and connections were not checked.");
            OfNodes::default()
        })
    }

    pub fn servers(&self) -> &Observed {
        self.known.servers.get_or_init(|| self.ask.servers())
    }

    /// Returns the changes by people and tools, the oldest first.
    pub fn recent_changes(&self) -> &[Change] {
        self.known.recent.get_or_init(|| {
            let since = (self.view.now - RECENT).to_string();
            self.ask.changes(&[("namespace", self.namespace), ("since", &since), ("limit", MAX_RECENT_CHANGES)])
        })
    }

    /// Returns the changes by anybody, the oldest first.
    pub fn history_of(&self, (group, resource): Resource, object: &Ref) -> Rc<[Change]> {
        let mut histories = self.known.histories.borrow_mut();
        if histories.len() == MAX_HISTORIES && !histories.contains_key(object) {
            self.view.note(format!("The history of only {MAX_HISTORIES} objects was checked."));
            return Rc::default();
        }
        let named =
            [("group", group), ("resource", resource), ("namespace", &object.namespace), ("name", &object.name)];
        let read = || self.ask.changes(&[&named[..], &[("limit", MAX_CHANGES_PER_OBJECT)]].concat()).into();
        histories.entry(object.clone()).or_insert_with(read).clone()
    }

    /// Returns true for the first pod of each of the first few workloads.
    pub fn is_sample(&self, pod: &Pod) -> bool {
        let (mut samples, workload) = (self.known.samples.borrow_mut(), self.view.workload_of(pod));
        let has_room = samples.len() < MAX_WORKLOADS || samples.contains_key(&workload);
        has_room && *samples.entry(workload).or_insert_with(|| pod.uid.clone()) == pod.uid
    }

    pub fn listeners(&self, pod: &Pod) -> Option<Rc<[Listener]>> {
        let mut known = self.known.listeners.borrow_mut();
        if known.len() == MAX_INSPECTIONS && !known.contains_key(&pod.uid) {
            self.view.note(format!("The listening ports of only {MAX_INSPECTIONS} pods were checked."));
            return None;
        }
        known.entry(pod.uid.clone()).or_insert_with(|| self.ask.listeners(pod).map(Rc::from)).clone()
    }

    /// Returns false only if no source has anything about the pod. The pod is not parsed for that.
    pub fn may_know_of(&self, pod: &Entry, json: &[u8]) -> bool {
        let Noticed { uids, names } = self.known.noticed.get_or_init(|| self.notice());
        let has =
            |key, known: &HashSet<String>| !known.is_empty() && values_after(json, key).any(|it| known.contains(it));
        // The second is the end of both `name` and `secretName`.
        has(r#""uid":""#, uids) || names.get(pod.namespace()).is_some_and(|names| has(r#"ame":""#, names))
    }

    fn notice(&self) -> Noticed {
        let mut noticed = Noticed { uids: self.nodes().uids().map(str::to_owned).collect(), ..Noticed::default() };
        let denied = self.servers().denials.iter().map(|it| (&it.namespace, &it.what.pod));
        let changed = self.recent_changes().iter().filter(|it| matches!(&*it.kind, "ConfigMap" | "Secret"));
        for (namespace, name) in denied.chain(changed.map(|it| (&it.namespace, &it.name))) {
            noticed.names.entry(namespace.clone()).or_default().insert(name.clone());
        }
        noticed
    }
}
