//! `keelson why` without an object: all that is wrong, once for each cause.

use std::collections::HashSet;
use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::Parameters;
use keelson_objects::status::StatusError;
use keelson_volumes::storage::damage::DATA_LOST;
use keelson_volumes::storage::snapshots::EVERY;

use super::admission::webhooks;
use super::prelude::*;
use super::{changes, generic, nodes, routes, terminating, workloads};

/// Pods that are followed. Those of one ReplicaSet or Job beyond [`SIBLINGS`] are not.
const MAX_PODS: usize = 5000;
const SIBLINGS: usize = 20;
/// The limit for each custom kind, and for claims with lost data or a standby.
const MAX_OBJECTS: usize = 200;

/// The problems of these kinds mostly show in the objects that use them.
const USED_BY_OTHERS: &str = "ConfigMap Secret Service Node PersistentVolume PersistentVolumeClaim StorageClass \
    ResourceQuota LimitRange ValidatingAdmissionPolicy";

type IsSuspect = fn(&Entry) -> bool;

const CLUSTER_SCOPED: [(Resource, IsSuspect); 4] = [
    (
        ("apiregistration.k8s.io", "apiservices"),
        triage::false_condition,
    ),
    (VOLUMES, |entry| mentions(entry, r#""phase":"Failed""#)),
    (WEBHOOKS[0], |_| true),
    (WEBHOOKS[1], |_| true),
];
const NAMESPACED: [(Resource, IsSuspect); 11] = [
    (DEPLOYMENTS, triage::workload),
    (STATEFUL_SETS, triage::workload),
    (DAEMON_SETS, triage::workload),
    (REPLICA_SETS, |entry| {
        !mentions(entry, r#""kind":"Deployment""#) && triage::workload(entry)
    }),
    (("", "replicationcontrollers"), triage::workload),
    (("batch", "cronjobs"), |_| true),
    (JOBS, |entry| {
        !mentions(entry, r#""kind":"CronJob""#) && !mentions(entry, r#""type":"Complete""#)
    }),
    (CLAIMS, |entry| !mentions(entry, r#""phase":"Bound""#)),
    (SERVICES, |_| true),
    (("networking.k8s.io", "ingresses"), |_| true),
    (
        ("autoscaling", "horizontalpodautoscalers"),
        triage::false_condition,
    ),
];

/// Returns `namespace`; without it the cluster, or `fallbackNamespace` for a caller who may not
/// list the pods of all.
pub fn scope<'a>(view: &Visible, parameters: &'a Parameters) -> Result<&'a str, StatusError> {
    let namespace = match parameters.get("namespace") {
        "" if !view.may_list(PODS, "") => parameters.get("fallbackNamespace"),
        namespace => namespace,
    };
    view.require(RequestInfo::list(PODS.0, PODS.1, namespace))
        .map(|()| namespace)
}

fn affecting(inquiry: &Inquiry, object: &Meta) -> Vec<Problem> {
    let mut problems = inquiry.follow(object).problems;
    for problem in &mut problems {
        problem.affected.insert(inquiry.workload_of(object));
    }
    problems
}

pub fn within(inquiry: &Inquiry, namespace: &str) -> Finding {
    let list_nodes = || {
        if namespace.is_empty() {
            inquiry.entries(NODES, "")
        } else {
            Vec::new()
        }
    };
    let mut suspects = list_nodes();
    let checked = HashSet::<i64>::from_iter(suspects.iter().map(|node| node.revision()));
    suspects.retain(|node| {
        triage::node(node) || !inquiry.sources.nodes().of_machine(node.name()).is_empty()
    });
    for (resource, is_suspect) in CLUSTER_SCOPED
        .iter()
        .filter(|_| namespace.is_empty())
        .chain(&NAMESPACED)
    {
        suspects.extend(
            inquiry
                .entries(*resource, namespace)
                .into_iter()
                .filter(|entry| is_suspect(entry)),
        );
    }
    let (mut problems, mut followed) = (Vec::new(), HashSet::new());
    for object in Any::each(suspects).filter(|object| !object.is_leaving()) {
        problems.extend(affecting(inquiry, &object));
        followed.insert(object.to_ref());
    }
    let others = Any::each(
        custom_suspects(inquiry, namespace)
            .into_iter()
            .chain(bound_suspects(inquiry, namespace)),
    );
    problems.extend(
        others
            .filter(|object| !object.is_leaving())
            .flat_map(|object| affecting(inquiry, &object)),
    );
    let pods = inquiry.entries(PODS, namespace);
    let all_pods = counted(pods.len(), "pod");
    for pod in Pod::each(pod_suspects(inquiry, pods)) {
        let is_replaced = pod
            .controller_kind()
            .is_some_and(|it| it == "Job" || !workloads::is_recent_loss(inquiry, &pod));
        if pod.is_leaving()
            || !((pod.has_failed() && is_replaced) || followed.contains(&inquiry.workload_of(&pod)))
        {
            problems.extend(affecting(inquiry, &pod));
        }
    }
    let leaving = terminating::leaving(
        inquiry,
        namespace,
        |kind| !matches!(&*kind.group_resource(), "pods" | "events"),
        "",
    );
    problems.extend(Any::each(leaving).flat_map(|object| affecting(inquiry, &object)));
    let calls = webhooks::observed(inquiry, |call| {
        namespace.is_empty() || call.namespace == namespace
    });
    for mut problem in calls.into_iter().chain(changes::conflicts(inquiry, None)) {
        problem.affected.insert(problem.object.clone());
        problems.push(problem);
    }
    // A silent agent holds these checks up for seconds. If its node has become NotReady meanwhile,
    // that goes before its effects.
    let changed = list_nodes()
        .into_iter()
        .filter(|node| !checked.contains(&node.revision()) && triage::node(node));
    problems.splice(
        ..0,
        Any::each(changed).flat_map(|node| affecting(inquiry, &node)),
    );
    // A node's list of its lost volumes adds nothing to their own entries.
    let lost = problems.iter().filter(|problem| {
        matches!(
            problem.cause,
            Cause::Storage(VolumeDataLost(_) | FailoverWaits(..))
        )
    });
    let nodes = Vec::from_iter(lost.flat_map(|problem| problem.involved.clone()));
    let is_told = |it: &Problem| {
        matches!(it.cause, Cause::Node(VolumesLost(_))) && nodes.contains(&it.object)
    };
    problems.retain(|problem| !problem.is_advisory && !is_told(problem));
    if !namespace.is_empty() {
        return Finding::new(format!("namespace {namespace} ({all_pods})"), problems);
    }
    let state = format!(
        "the cluster ({}, {all_pods})",
        counted(inquiry.entries(NODES, "").len(), "node")
    );
    Finding::new(state, problems)
        .and(nodes::backups(inquiry))
        .and(routes::reservations(inquiry))
}

/// Finds the problems in which an object has a part although its own status shows nothing, such as
/// a quota's or a full claim's.
pub fn touching(inquiry: &Inquiry, object: &Meta) -> Vec<Problem> {
    let (this, namespace) = (object.to_ref(), &object.namespace);
    if !USED_BY_OTHERS.split(' ').any(|kind| kind == object.kind)
        || !inquiry.may_list(PODS, namespace)
    {
        return Vec::new();
    }
    let mut problems = inquiry.as_overview(|| within(inquiry, namespace).problems);
    if matches!(&*object.kind, "ConfigMap" | "Secret") {
        let users = inquiry.mentioning::<Pod>(namespace, &format!("\"{}\"", object.name));
        problems.extend(
            users
                .take(SIBLINGS)
                .flat_map(|pod| affecting(inquiry, &pod)),
        );
    }
    problems.retain(|problem| problem.object == this || problem.involved.contains(&this));
    problems
}

fn pod_suspects(inquiry: &Inquiry, mut pods: Vec<Arc<Entry>>) -> Vec<Arc<Entry>> {
    pods.retain(|pod| {
        let json = pod.to_json();
        triage::pod(&json) || inquiry.sources.may_know_of(pod, &json)
    });
    let families = pods.chunk_by(|one, next| triage::family(one) == triage::family(next));
    let suspects = families
        .flat_map(|siblings| siblings.iter().take(SIBLINGS))
        .cloned();
    at_most(
        inquiry,
        MAX_PODS,
        "of the pods that are not ready",
        suspects.collect(),
    )
}

/// A claim stays Bound when its data is gone, its standby is behind, or its snapshots fail.
fn bound_suspects(inquiry: &Inquiry, namespace: &str) -> Vec<Arc<Entry>> {
    let mut claims = inquiry.entries_if_allowed(CLAIMS, namespace);
    if !claims.is_empty() {
        let lost = Event::each(inquiry.events_with_reason(namespace, DATA_LOST))
            .map(|event| event.involved_object);
        let lost: HashSet<String> = lost
            .map(|claim| format!("{}/{}", claim.namespace, claim.name))
            .collect();
        let keeps_copies = |claim: &Entry| {
            mentions(claim, keelson_volumes::standby::REQUEST) || mentions(claim, EVERY)
        };
        claims.retain(|claim| lost.contains(claim.key()) || keeps_copies(claim));
    }
    at_most(
        inquiry,
        MAX_OBJECTS,
        "claims with a standby, a schedule or lost data",
        claims,
    )
}

/// A team's roles often lack custom kinds, which is not worth a note.
fn custom_suspects(inquiry: &Inquiry, namespace: &str) -> Vec<Arc<Entry>> {
    let mut suspects = Vec::new();
    for kind in inquiry
        .kinds()
        .iter()
        .filter(|it| (it.namespaced() || namespace.is_empty()) && inquiry.is_custom(it))
    {
        let is_route =
            kind.group == GATEWAY_API && (kind.kind.ends_with("Route") || kind.kind == "Gateway");
        let mut entries = inquiry.entries_if_allowed((&kind.group, &kind.resource), namespace);
        entries.retain(|entry| is_route || generic::is_suspect(kind, entry));
        suspects.extend(at_most(inquiry, MAX_OBJECTS, &kind.resource, entries));
    }
    suspects
}

fn at_most(
    inquiry: &Inquiry,
    limit: usize,
    what: &str,
    mut entries: Vec<Arc<Entry>>,
) -> Vec<Arc<Entry>> {
    if entries.len() > limit {
        inquiry.note(format!("Only {limit} {what} were checked."));
        entries.truncate(limit);
    }
    entries
}
