//! `keelson why` without an object: all that is wrong, once for each cause.
//!
//! Objects that are plainly well are recognized without being parsed, so that a large cluster takes little longer than its trouble.

use std::collections::HashSet;
use std::sync::Arc;

use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_objects::storage::damage::DATA_LOST;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::finding::Finding;
use super::inquiry::{Inquiry, is_suspect};
use super::observed::{watchers, webhooks};
use super::routes::GATEWAY_API;
use super::{changes, other, terminating, workloads};
use crate::cache::Entry;
use crate::caller::Parameters;
use crate::fields::Fields;
use crate::objects::{
    CLAIMS, DAEMON_SETS, DEPLOYMENTS, EVENTS, JOBS, NODES, PODS, REPLICA_SETS, Ref, Resource, SERVICES, STATEFUL_SETS,
    VOLUMES, counted, is_leaving, mentions, phase,
};
use crate::request_info::RequestInfo;
use crate::view::{View, parsed};

/// Pods that are followed. Those of one ReplicaSet or Job beyond [`SIBLINGS`] are not.
const MAX_PODS: usize = 5000;
const SIBLINGS: usize = 20;

type IsSuspect = fn(&Entry) -> bool;

const CLUSTER_SCOPED: [(Resource, IsSuspect); 5] = [
    (NODES, node_is_suspect),
    (("apiregistration.k8s.io", "apiservices"), |entry| mentions(entry, r#""status":"False""#)),
    (VOLUMES, |entry| mentions(entry, r#""phase":"Failed""#)),
    (("admissionregistration.k8s.io", "mutatingwebhookconfigurations"), |_| true),
    (("admissionregistration.k8s.io", "validatingwebhookconfigurations"), |_| true),
];
const NAMESPACED: [(Resource, IsSuspect); 11] = [
    (DEPLOYMENTS, lacks_pods),
    (STATEFUL_SETS, lacks_pods),
    (DAEMON_SETS, lacks_pods),
    (REPLICA_SETS, |entry| !mentions(entry, r#""kind":"Deployment""#) && lacks_pods(entry)),
    (("", "replicationcontrollers"), lacks_pods),
    (("batch", "cronjobs"), |_| true),
    (JOBS, |entry| !mentions(entry, r#""kind":"CronJob""#) && !mentions(entry, r#""type":"Complete""#)),
    (CLAIMS, |entry| !mentions(entry, r#""phase":"Bound""#)),
    (SERVICES, |_| true),
    (("networking.k8s.io", "ingresses"), |_| true),
    (("autoscaling", "horizontalpodautoscalers"), |entry| mentions(entry, r#""status":"False""#)),
];

/// Of one custom kind.
const MAX_CUSTOM_OBJECTS: usize = 200;

/// The little that tells whether a node or a workload is well.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outline<'a> {
    spec: Spec,
    #[serde(borrow)]
    status: Status<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    replicas: Option<i64>,
    unschedulable: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status<'a> {
    #[serde(alias = "currentNumberScheduled")]
    replicas: i64,
    #[serde(alias = "numberReady")]
    ready_replicas: i64,
    updated_replicas: Option<i64>,
    desired_number_scheduled: i64,
    observed_generation: i64,
    #[serde(borrow)]
    conditions: Vec<Condition<'a>>,
}

#[derive(Deserialize)]
struct Condition<'a> {
    r#type: &'a str,
    status: &'a str,
}

fn node_is_suspect(entry: &Entry) -> bool {
    let json = entry.to_json();
    let Ok(Outline { spec, status }) = serde_json::from_slice(&json) else { return true };
    let is_well = |it: &Condition| (it.r#type == "Ready") == (it.status == "True");
    spec.unschedulable.is_some() || status.conditions.is_empty() || !status.conditions.iter().all(is_well)
}

fn lacks_pods(entry: &Entry) -> bool {
    let json = entry.to_json();
    let Ok(Outline { spec, status }) = serde_json::from_slice(&json) else { return true };
    let wanted = spec.replicas.unwrap_or(status.desired_number_scheduled);
    let counts = [status.replicas, status.ready_replicas, status.updated_replicas.unwrap_or(wanted)];
    let is_held = mentions(entry, r#""paused":true"#) || mentions(entry, "ReplicaFailure");
    counts != [wanted; 3] || status.observed_generation == 0 || is_held
}

/// `namespace`; without it the cluster, or `fallbackNamespace` for who may not list the pods of all.
pub fn scope<'a>(view: &View, parameters: &'a Parameters) -> Result<&'a str, StatusError> {
    let namespace = match parameters.get("namespace") {
        "" if !view.may_list(PODS, "") => parameters.get("fallbackNamespace"),
        namespace => namespace,
    };
    view.require(RequestInfo::list(PODS.0, PODS.1, namespace)).map(|()| namespace)
}

pub fn namespace(inquiry: &Inquiry, namespace: &Value) -> Finding {
    Finding::new("is active", within(inquiry, meta::name(namespace)).causes)
}

pub fn within(inquiry: &Inquiry, namespace: &str) -> Finding {
    let mut causes = Vec::new();
    let mut follow = |object: &Value| {
        let found = inquiry.follow(object).causes.into_iter().filter(|cause| !cause.is_advisory);
        causes.extend(found.map(|cause| cause.affecting(inquiry.workload_of(object))));
    };
    let cluster_scoped = CLUSTER_SCOPED.iter().filter(|_| namespace.is_empty());
    let mut followed = HashSet::new();
    for (resource, is_suspect) in cluster_scoped.chain(&NAMESPACED) {
        let mut entries = inquiry.entries(*resource, namespace);
        entries.retain(|entry| is_suspect(entry));
        for object in parsed(&entries).filter(|object| !is_leaving(object)) {
            follow(&object);
            followed.insert(Ref::of(&object));
        }
    }
    parsed(&custom_suspects(inquiry, namespace)).filter(|object| !is_leaving(object)).for_each(|it| follow(&it));
    // A claim stays Bound when its data is gone.
    for event in
        parsed(&inquiry.mentioning(EVENTS, namespace, &[DATA_LOST, "PersistentVolumeClaim"])).take(MAX_CUSTOM_OBJECTS)
    {
        let claim = event.sub("involvedObject");
        inquiry.get(CLAIMS, claim.text("namespace"), claim.text("name")).found().iter().for_each(&mut follow);
    }
    let with_standby = inquiry.mentioning(CLAIMS, namespace, &[keelson_standby::REQUEST]);
    parsed(&with_standby).take(MAX_CUSTOM_OBJECTS).for_each(|claim| follow(&claim));
    let mut pods = inquiry.entries(PODS, namespace);
    let all_pods = pods.len();
    pods.retain(|pod| is_suspect(pod) || inquiry.sources.may_know_of(pod));
    // Siblings have names with the same beginning, and come one after the other.
    let family = |pod: &Entry| pod.key().rsplit_once('-').map_or("", |(start, _)| start).to_owned();
    let pods: Vec<_> = pods
        .chunk_by(|one, next| family(one) == family(next))
        .flat_map(|siblings| siblings.iter().take(SIBLINGS))
        .cloned()
        .collect();
    if pods.len() > MAX_PODS {
        inquiry.note(format!("Only {MAX_PODS} of the pods that are not ready were checked."));
    }
    for pod in parsed(&pods).take(MAX_PODS) {
        let is_history = match meta::controller(&pod).map(|owner| owner.text("kind")) {
            _ if phase(&pod) != "Failed" || is_leaving(&pod) => false,
            Some("Job") => true,
            owner => owner.is_some() && !workloads::is_recent_loss(inquiry, &pod),
        };
        if !is_history && (is_leaving(&pod) || !followed.contains(&inquiry.workload_of(&pod))) {
            follow(&pod);
        }
    }
    terminating::leaving(inquiry, namespace, |resource| resource != PODS && resource != EVENTS, "")
        .iter()
        .for_each(follow);
    let observed = webhooks::within(inquiry, namespace).into_iter().chain(changes::conflicts(inquiry, None));
    causes.extend(observed.filter(|cause| !cause.is_advisory).map(|cause| {
        let object = cause.object.clone();
        cause.affecting(object)
    }));
    if namespace.is_empty() {
        causes.extend(super::backups::failing(inquiry));
        causes.extend(super::claims::of_reservations(inquiry));
    }
    let state = match namespace {
        "" => {
            format!("the cluster ({}, {})", counted(inquiry.entries(NODES, "").len(), "node"), counted(all_pods, "pod"))
        }
        _ => format!("namespace {namespace} ({})", counted(all_pods, "pod")),
    };
    Finding::new(state, causes)
}

/// A team's roles often lack custom kinds, which is not worth a note.
fn custom_suspects(inquiry: &Inquiry, namespace: &str) -> Vec<Arc<Entry>> {
    let mut suspects = Vec::new();
    for kind in
        inquiry.kinds().iter().filter(|kind| (kind.namespaced() || namespace.is_empty()) && inquiry.is_custom(kind))
    {
        let is_route = kind.group == GATEWAY_API && (kind.kind.ends_with("Route") || kind.kind == "Gateway");
        let is_suspect = |entry: &Arc<Entry>| {
            is_route
                || other::may_report_trouble(entry)
                || (watchers::expects_status(kind) && !mentions(entry, r#""status":{""#))
        };
        let entries = inquiry.entries_if_allowed((&kind.group, &kind.resource), namespace);
        let mut entries = entries.into_iter().filter(is_suspect);
        suspects.extend(entries.by_ref().take(MAX_CUSTOM_OBJECTS));
        if entries.next().is_some() {
            inquiry.note(format!("Only {MAX_CUSTOM_OBJECTS} {} were checked.", kind.resource));
        }
    }
    suspects
}
