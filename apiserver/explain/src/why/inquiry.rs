//! One request's way from object to object.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::sync::Arc;

use keelson_objects::meta;
use serde_json::Value;

use super::finding::{Cause, Finding, Link};
use crate::cache::Entry;
use crate::objects::Ref;
use crate::view::{View, parsed};

const LONGEST_CHAIN: usize = 12;
/// Of one workload or Service. The pods of one template fail in a few ways at most.
const MOST_PODS: usize = 200;
/// Pods whose agents are asked what they listen on.
const MOST_INSPECTIONS: usize = 30;

pub struct Inquiry<'a> {
    view: &'a View,
    diagnose: fn(&Inquiry, &Value) -> Finding,
    /// The UIDs of the chain so far. Owner references can form a circle.
    path: RefCell<Vec<String>>,
    inspections: Cell<usize>,
}

impl Deref for Inquiry<'_> {
    type Target = View;

    fn deref(&self) -> &View {
        self.view
    }
}

impl<'a> Inquiry<'a> {
    pub fn new(view: &'a View, diagnose: fn(&Inquiry, &Value) -> Finding) -> Inquiry<'a> {
        Inquiry { view, diagnose, path: RefCell::default(), inspections: Cell::new(0) }
    }

    /// What is wrong with an object that the caller may read. It becomes the first link of each cause's chain.
    pub fn follow(&self, object: &Value) -> Finding {
        let uid = meta::uid(object).to_owned();
        if self.time_left().is_zero() {
            self.note("The request timed out before everything had been checked.");
            return Finding::default();
        }
        if self.memory.check().is_err()
            || self.path.borrow().len() >= LONGEST_CHAIN
            || self.path.borrow().contains(&uid)
        {
            return Finding::default();
        }
        self.path.borrow_mut().push(uid);
        let mut finding = (self.diagnose)(self, object);
        self.path.borrow_mut().pop();
        for cause in &mut finding.causes {
            cause.chain.insert(0, Link { object: Ref::of(object), state: finding.state.clone() });
        }
        finding
    }

    pub fn causes_of(&self, objects: impl IntoIterator<Item = Value>) -> Vec<Cause> {
        objects.into_iter().flat_map(|object| self.follow(&object).causes).collect()
    }

    /// Those of the pods with which something may be wrong, the newest first.
    pub fn suspects(&self, mut pods: Vec<Arc<Entry>>) -> Vec<Value> {
        pods.retain(|pod| is_suspect(pod));
        pods.truncate(MOST_PODS);
        let mut pods = self.memory.hold(parsed(&pods));
        pods.sort_by(|one, other| meta::creation_timestamp(other).cmp(meta::creation_timestamp(one)));
        pods
    }

    pub fn may_inspect(&self) -> bool {
        let before = self.inspections.replace(self.inspections.get() + 1);
        if before == MOST_INSPECTIONS {
            self.note(format!("The listening ports of pods were checked for {MOST_INSPECTIONS} Services only."));
        }
        before < MOST_INSPECTIONS
    }
}

/// False only for a pod that runs, has all its conditions, and has never lost a container; or that has succeeded and stays.
pub fn is_suspect(pod: &Entry) -> bool {
    let json = pod.to_json();
    let status = &json[memchr::memmem::rfind(&json, br#""status":{"#).unwrap_or(0)..];
    let has = |text: &str| memchr::memmem::find(status, text.as_bytes()).is_some();
    let is_well = || has(r#""phase":"Running""#) && !has(r#""status":"False""#) && !has(r#""lastState":{"terminated""#);
    !(is_well() || has(r#""phase":"Succeeded""#)) || memchr::memmem::find(&json, br#""deletionTimestamp""#).is_some()
}
