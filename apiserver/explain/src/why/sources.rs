//! What the nodes, the API servers, the store and the history know. Each is asked when it is first
//! needed, and once for a request.

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use apiserver_cache::Entry;
use apiserver_cluster::observed::Observed;
use jiff::SignedDuration;
use keelson_corefile::Rules;
use keelson_grpc::node::listeners_response::Listener;
use keelson_questions::findings::Finding;

use crate::model::{Config, Pod, Time};
use crate::objects::{CONFIG_MAPS, Ref, Resource, SERVICES, values_after};
use crate::view::components::Components;
use crate::view::history::Change;
use crate::view::machines::Findings;
use crate::view::nodes::OfNodes;
use crate::view::pushes::{Pushed, Pushes};
use crate::view::{Lookup, Visible};

/// How far back a change counts as recent.
const RECENT: SignedDuration = SignedDuration::from_hours(1);
const MAX_RECENT_CHANGES: &str = "500";
const MAX_CHANGES_PER_OBJECT: &str = "100";
/// Objects whose own history is read.
const MAX_HISTORIES: usize = 30;
/// Spans of time in which all changes are read.
const MAX_WINDOWS: usize = 4;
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
    windows: RefCell<HashMap<[i64; 2], Rc<[Change]>>>,
    findings: OnceCell<Findings>,
    settings: OnceCell<Vec<Time>>,
    pushes: OnceCell<Pushes>,
    dns_rules: OnceCell<Option<Rules>>,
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
    /// For each namespace, the names of pods with denied requests, and of ConfigMaps and Secrets
    /// that have changed.
    names: HashMap<String, HashSet<String>>,
}

impl<'a> Sources<'a> {
    pub fn new(view: &'a Visible, ask: &'a dyn Components, namespace: &'a str) -> Sources<'a> {
        Sources {
            view,
            ask,
            namespace,
            known: Known::default(),
        }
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
            self.ask.changes(&[
                ("namespace", self.namespace),
                ("since", &since),
                ("limit", MAX_RECENT_CHANGES),
            ])
        })
    }

    /// Returns the changes by people and tools in all namespaces that the caller may read, the
    /// oldest first. The two bounds are ages.
    pub fn changes_between(&self, oldest: i64, newest: i64) -> Rc<[Change]> {
        // Problems that have begun in the same minute share one search.
        let (minutes, mut windows) = (
            [oldest / 60 + 1, newest.max(0) / 60],
            self.known.windows.borrow_mut(),
        );
        if windows.len() == MAX_WINDOWS && !windows.contains_key(&minutes) {
            return Rc::default();
        }
        let time = |age: i64| {
            self.view
                .now
                .checked_sub(SignedDuration::from_mins(age))
                .unwrap_or_default()
                .to_string()
        };
        let [since, until] = minutes.map(time);
        let read = || {
            self.ask
                .changes(&[
                    ("since", &since),
                    ("until", &until),
                    ("limit", MAX_RECENT_CHANGES),
                ])
                .into()
        };
        windows.entry(minutes).or_insert_with(read).clone()
    }

    /// Returns `None` if the node's agent has not responded.
    pub fn findings(&self, node: &str) -> Option<&[Finding]> {
        self.known
            .findings
            .get_or_init(|| self.ask.agents())
            .get(node)
            .map(Vec::as_slice)
    }

    pub fn settings_applied(&self) -> &[Time] {
        self.known
            .settings
            .get_or_init(|| self.ask.settings_applied())
    }

    pub fn pushed(&self, pod: &Pod, image: &str) -> Option<Pushed> {
        self.known
            .pushes
            .get_or_init(|| Pushes::read(self.view))
            .find(self.view, pod, image)
    }

    /// Returns the rules of `coredns-custom`, or `None` if the caller may not read them.
    pub fn dns_rules(&self) -> Option<&Rules> {
        let read = || {
            let own = self
                .view
                .outline(SERVICES, "kube-system", "kube-dns")
                .unwrap_or_default();
            let own = Vec::from_iter(
                own["spec"]["clusterIP"]
                    .as_str()
                    .and_then(|address| address.parse().ok()),
            );
            match self.view.lookup::<Config>(
                CONFIG_MAPS,
                keelson_corefile::NAMESPACE,
                keelson_corefile::NAME,
            ) {
                Lookup::Found(config) => Some(keelson_corefile::read(&config.data, &own).0),
                Lookup::Missing => Some(Rules::default()),
                Lookup::Hidden => None,
            }
        };
        self.known.dns_rules.get_or_init(read).as_ref()
    }

    /// Returns the changes by anybody, the oldest first.
    pub fn history_of(&self, (group, resource): Resource, object: &Ref) -> Rc<[Change]> {
        let mut histories = self.known.histories.borrow_mut();
        if histories.len() == MAX_HISTORIES && !histories.contains_key(object) {
            self.view.note(format!(
                "The history of only {MAX_HISTORIES} objects was checked."
            ));
            return Rc::default();
        }
        let named = [
            ("group", group),
            ("resource", resource),
            ("namespace", &object.namespace),
            ("name", &object.name),
        ];
        let read = || {
            self.ask
                .changes(&[&named[..], &[("limit", MAX_CHANGES_PER_OBJECT)]].concat())
                .into()
        };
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
            self.view.note(format!(
                "The listening ports of only {MAX_INSPECTIONS} pods were checked."
            ));
            return None;
        }
        known
            .entry(pod.uid.clone())
            .or_insert_with(|| self.ask.listeners(pod).map(Rc::from))
            .clone()
    }

    /// Returns false only if no source has anything about the pod. The pod is not parsed for that.
    pub fn may_know_of(&self, pod: &Entry, json: &[u8]) -> bool {
        let Noticed { uids, names } = self.known.noticed.get_or_init(|| self.notice());
        let has = |key, known: &HashSet<String>| {
            !known.is_empty() && values_after(json, key).any(|it| known.contains(it))
        };
        // The second is the end of both `name` and `secretName`.
        has(r#""uid":""#, uids)
            || names
                .get(pod.namespace())
                .is_some_and(|names| has(r#"ame":""#, names))
    }

    fn notice(&self) -> Noticed {
        let mut noticed = Noticed {
            uids: self.nodes().uids().map(str::to_owned).collect(),
            ..Noticed::default()
        };
        let denied = self
            .servers()
            .denials
            .iter()
            .map(|it| (&it.namespace, &it.what.pod));
        let changed = self
            .recent_changes()
            .iter()
            .filter(|it| matches!(&*it.kind, "ConfigMap" | "Secret"));
        for (namespace, name) in denied.chain(changed.map(|it| (&it.namespace, &it.name))) {
            noticed
                .names
                .entry(namespace.clone())
                .or_default()
                .insert(name.clone());
        }
        noticed
    }
}
