//! One request's way from object to object.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use apiserver_cache::Entry;

use super::causes::Detail;
use super::causes::ObjectCause::*;
use super::causes::words::List;
use super::finding::{Finding, Link, Locate, Problem};
use super::sources::Sources;
use super::triage;
use crate::model::{Any, Event, LabelSelector, Meta, Object, Pod, Service};
use crate::objects::{PODS, Ref, Resource, mentions};
use crate::view::{Lookup, Visible};

const MAX_CHAIN_LENGTH: usize = 12;
/// The limit for one workload or Service. The pods of one template fail in a few ways at most.
const MAX_PODS: usize = 200;
const MAX_HEALTHY_PODS: usize = 20;

type Diagnose = fn(&Inquiry, &Meta) -> Option<Finding>;

pub struct Inquiry<'a> {
    pub sources: Sources<'a>,
    /// The nodes of the pods that were followed.
    pub nodes: RefCell<BTreeSet<String>>,
    diagnose: Diagnose,
    /// The UIDs of the chain so far. Owner references can form a circle.
    path: RefCell<Vec<String>>,
    is_direct: Cell<bool>,
    has_crossed: Cell<bool>,
}

impl Deref for Inquiry<'_> {
    type Target = Visible;

    fn deref(&self) -> &Visible {
        self.sources.view
    }
}

fn while_set<T>(flag: &Cell<bool>, value: bool, work: impl FnOnce() -> T) -> T {
    let before = flag.replace(value);
    let result = work();
    flag.set(before);
    result
}

impl<'a> Inquiry<'a> {
    pub fn new(sources: Sources<'a>, is_direct: bool, diagnose: Diagnose) -> Inquiry<'a> {
        let (nodes, path, has_crossed) = Default::default();
        Inquiry {
            sources,
            nodes,
            diagnose,
            path,
            is_direct: is_direct.into(),
            has_crossed,
        }
    }

    /// Finds what is wrong with an object that the caller may read. The object becomes the first
    /// link of each problem's chain.
    pub fn follow(&self, object: &Meta) -> Finding {
        if !self.sources.ask.has_time() {
            self.note("The request timed out before everything had been checked.");
            return Finding::default();
        }
        let is_at_end = self.path.borrow().len() >= MAX_CHAIN_LENGTH
            || self.path.borrow().contains(&object.uid);
        if is_at_end || self.memory.check().is_err() {
            return Finding::default();
        }
        self.path.borrow_mut().push(object.uid.clone());
        let mut finding = (self.diagnose)(self, object).unwrap_or_else(|| {
            self.note(format!(
                "{} does not have the usual form of its kind, and was not checked.",
                object.to_ref()
            ));
            Finding::fine("exists")
        });
        self.path.borrow_mut().pop();
        for problem in &mut finding.problems {
            problem.chain.insert(
                0,
                Link {
                    object: object.to_ref(),
                    state: finding.state.clone(),
                },
            );
        }
        finding
    }

    pub fn follow_all(&self, objects: impl IntoIterator<Item = impl Object>) -> Vec<Problem> {
        objects
            .into_iter()
            .flat_map(|object| self.follow(&object).problems)
            .collect()
    }

    /// Follows something that a pod needs, without what that in turn was seen to need: all of a
    /// cluster is connected.
    pub fn follow_server(&self, server: &Meta) -> Vec<Problem> {
        while_set(&self.has_crossed, true, || self.follow(server).problems)
    }

    /// Follows the object that `user` names, or reports that it is missing.
    pub fn follow_named(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
        user: &Meta,
    ) -> Vec<Problem> {
        match self.lookup::<Any>(resource, namespace, name).found() {
            Some(object) => self.follow(&object).problems,
            None => Vec::from_iter(self.if_missing(resource, namespace, name, user)),
        }
    }

    /// Runs checks of many objects as an overview does, which leaves out the costly ones.
    pub fn as_overview<T>(&self, work: impl FnOnce() -> T) -> T {
        let followed = self.nodes.take();
        let result = while_set(&self.is_direct, false, work);
        self.nodes.replace(followed);
        result
    }

    pub fn owned(
        &self,
        resource: Resource,
        owner: &Meta,
        selector: &LabelSelector,
    ) -> Vec<Arc<Entry>> {
        let mut entries = self.selected(resource, &owner.namespace, &selector.parse());
        entries.retain(|entry| mentions(entry, &owner.uid));
        entries
    }

    pub fn behind(&self, service: &Service) -> Vec<Arc<Entry>> {
        self.selected(PODS, &service.namespace, &service.selector())
    }

    /// Returns the pods with which something may be wrong. The newest come first, and the failed
    /// ones last.
    pub fn suspects(&self, mut pods: Vec<Arc<Entry>>) -> Vec<Pod> {
        let mut well: Vec<_> = pods
            .extract_if(.., |pod| !triage::pod(&pod.to_json()))
            .collect();
        well.retain(|_| !self.has_crossed());
        let noticed: Vec<_> = well
            .extract_if(.., |pod| self.sources.may_know_of(pod, &pod.to_json()))
            .collect();
        pods.truncate(MAX_PODS);
        pods.extend(
            noticed
                .into_iter()
                .chain(well.into_iter().filter(|_| self.is_direct()))
                .take(MAX_HEALTHY_PODS),
        );
        let mut pods = self.memory.hold(Pod::each(pods));
        pods.sort_by_key(|pod| (pod.has_failed(), Reverse(pod.created)));
        pods
    }

    /// Returns the last event with this reason of any pod of a workload, which may be gone.
    pub fn event_of_sibling(&self, workload: &Ref, reason: &str) -> Option<Event> {
        // An event is named after its object, and a pod after its workload.
        let (events, prefix) = (
            self.events_with_reason(&workload.namespace, reason),
            format!("{}-", workload.name),
        );
        Event::each(
            events
                .into_iter()
                .rev()
                .filter(|event| event.name().starts_with(&prefix)),
        )
        .next()
    }

    pub fn if_missing(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
        user: &Meta,
    ) -> Option<Problem> {
        let is_missing = matches!(self.entry(resource, namespace, name), Lookup::Missing);
        is_missing.then(|| self.unless_found(resource, namespace, name, user.to_ref()))?
    }

    /// Reports an object that a component has missed, unless the caller can see that it is there by
    /// now.
    pub fn unless_found(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
        user: Ref,
    ) -> Option<Problem> {
        let kind = self
            .kind(resource)
            .ok()
            .filter(|_| self.entry(resource, namespace, name).found().is_none())?;
        let others = self.entries_if_allowed(resource, namespace);
        let others = List::if_any(
            others
                .iter()
                .map(|entry| entry.name())
                .filter(|name| *name != "kube-root-ca.crt"),
        );
        let elsewhere = if self.is_direct() {
            self.search(resource, "", |it| it.name() == name)
        } else {
            Vec::new()
        };
        let problem = NotFound(user).at(Ref::new(&kind.kind, namespace, name));
        let problem = problem
            .detail(others.map(|names| Detail::Others(resource.1.into(), namespace.into(), names)));
        Some(problem.detail(
            List::if_any(elsewhere.iter().map(|entry| entry.namespace())).map(Detail::Elsewhere),
        ))
    }

    /// A question about one object has time for what only a closer look finds.
    pub fn is_direct(&self) -> bool {
        self.is_direct.get()
    }

    /// Returns true if the object that is being followed is the one that was asked about.
    pub fn is_asked(&self) -> bool {
        self.is_direct() && self.path.borrow().len() == 1
    }

    /// Returns true once the chain has passed from a client to its server.
    pub fn has_crossed(&self) -> bool {
        self.has_crossed.get()
    }
}
