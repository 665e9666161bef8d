//! Bugs that can be planted, to show that the simulation finds them.
//!
//! Each changes the controllers' requests, or what they are told, as the mistake in their code
//! would. So the controllers carry no switches for them.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use keelson_grpc::api::{CallRequest, Verb, WatchResponse};
use parking_lot::Mutex;
use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Bug {
    /// Pods are deleted without waiting for their node.
    ForceDelete,
    /// The Job controller counts a pod before its finalizer is really gone.
    CountBeforeRelease,
    /// A budget's status is written without its resourceVersion.
    BlindStatus,
    /// The garbage collector takes an owner that its cache lacks for gone.
    OwnerFromCache,
    /// A process that lists the nodes is content with a cache that lacks one.
    StaleList,
    /// Writes do not depend on the Lease.
    NoFencing,
}

impl Bug {
    /// The resource whose writes get all faults. With faults spread over all writes, it takes some
    /// 200 seeds to find the bug.
    pub fn needs_faults_at(self) -> Option<&'static str> {
        matches!(self, Bug::BlindStatus).then_some("poddisruptionbudgets")
    }

    /// Words of the violation that it is there to provoke. It may cause others as well.
    pub fn symptom(self) -> &'static str {
        match self {
            Bug::ForceDelete => "two pods of one ordinal",
            Bug::CountBeforeRelease => "counted twice",
            Bug::BlindStatus => "a budget is broken",
            Bug::OwnerFromCache => "collected although an owner lives",
            Bug::StaleList => "given twice",
            Bug::NoFencing => "a leader that was replaced",
        }
    }
}

pub static PLANTED: OnceLock<Bug> = OnceLock::new();

/// `is_stale`: the process's watch of the call's resource is behind.
pub fn change_call(call: &mut CallRequest, is_stale: bool) {
    static SKIPPED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let (verb, Some(bug), Some(target)) = (call.verb(), PLANTED.get(), &mut call.target) else {
        return;
    };
    let mut body: Value = serde_json::from_slice(&call.body).unwrap_or_default();
    match (bug, verb, target.resource.as_str()) {
        (Bug::ForceDelete, Verb::Delete, "pods") => body["gracePeriodSeconds"] = json!(0),
        (Bug::CountBeforeRelease, Verb::Patch, "pods")
            if SKIPPED.lock().insert(target.name.clone()) =>
        {
            body = json!({})
        }
        (Bug::BlindStatus, Verb::Patch | Verb::Update, "poddisruptionbudgets") => {
            body["metadata"]
                .as_object_mut()
                .map(|metadata| metadata.remove("resourceVersion"));
        }
        (Bug::OwnerFromCache, Verb::Get, "secrets") if is_stale => {
            return target.name.push_str("-not-cached");
        }
        (Bug::NoFencing, ..) => return call.guard = None,
        _ => return,
    }
    call.body = body.to_string().into();
}

/// The first response of a watch that asked for the present state.
pub fn change_list(resource: &str, list: &mut WatchResponse) {
    let mut objects = (0..list.events.len())
        .filter(|index| list.events[*index].r#type().as_str_name() == "ADDED");
    if let (Some(Bug::StaleList), "nodes", Some(first)) = (PLANTED.get(), resource, objects.next())
    {
        list.events.remove(first);
    }
}
