//! An object that was deleted and is still there: its finalizers, who should remove them, and what
//! they wait for.

use std::sync::Arc;

use apiserver_registry::Kind;
use keelson_volumes::storage::{CLAIM_PROTECTION, VOLUME_PROTECTION, directories, snapshots};

use super::prelude::*;
use super::{nodes, pods, storage};

/// Seconds in which a controller that runs has removed its finalizer, and after which even a busy
/// one has.
const PROMPT: i64 = 5;
const LATE: i64 = 60;
/// Objects of one kind that are followed, of what a namespace or an owner waits for.
const MAX_DEPENDENTS: usize = 200;

pub fn object(inquiry: &Inquiry, object: &Meta) -> Option<Finding> {
    // For a pod this counts from the end of its grace period.
    let overdue = inquiry.age(object.deleted);
    let pod = if object.group_and_kind() == ("", "Pod") {
        Some(object.read::<Pod>()?)
    } else {
        None
    };
    let mut problems = Vec::new();
    if let Some(pod) = pod
        .as_ref()
        .filter(|pod| !pod.spec.node_name.is_empty() && !pod.has_ended())
    {
        problems = nodes::of_pod(inquiry, pod);
        if problems.is_empty() && overdue < 0 {
            let state = format!(
                "is shutting down, and has {} of its grace period left",
                Age(-overdue)
            );
            return Some(Finding::new(state, pods::running::processes(inquiry, pod)));
        }
    }
    if object.group_and_kind() == ("", "Namespace") {
        problems = namespace(inquiry, &object.read()?);
    }
    problems.extend(
        object
            .finalizers
            .iter()
            .flat_map(|finalizer| held_by(inquiry, object, finalizer, overdue)),
    );
    if let Some(pod) = pod.filter(|_| problems.is_empty() && overdue > LATE / 2) {
        problems.push(
            NotStopped(Age(overdue))
                .of(&pod)
                .shared(&pod.spec.node_name)
                .involving(pod.node()),
        );
    }
    let since = Age(overdue + object.deletion_grace_period_seconds);
    Some(Finding::new(
        format!("has been Terminating for {since}"),
        problems,
    ))
}

fn held_by(inquiry: &Inquiry, object: &Meta, finalizer: &str, overdue: i64) -> Vec<Problem> {
    let behind = match finalizer {
        CLAIM_PROTECTION => {
            let in_use = |pod: Pod| match pod.is_leaving() {
                true => inquiry.follow(&pod).problems,
                false => vec![
                    ClaimInUse(finalizer.into(), pod.to_ref(), inquiry.workload_of(&pod))
                        .of(object),
                ],
            };
            return storage::users(inquiry, object).flat_map(in_use).collect();
        }
        VOLUME_PROTECTION => match object
            .read::<PersistentVolume>()
            .filter(|volume| volume.status.phase == "Bound")
        {
            Some(PersistentVolume { spec, .. }) => {
                let claim = Ref::new(
                    "PersistentVolumeClaim",
                    &spec.claim_ref.namespace,
                    &spec.claim_ref.name,
                );
                return vec![VolumeInUse(finalizer.into(), claim).of(object)];
            }
            None => Vec::new(),
        },
        "foregroundDeletion" => leaving(inquiry, &object.namespace, |_| true, &object.uid),
        "customresourcecleanup.apiextensions.k8s.io" => {
            leaving(inquiry, "", |it| it.group_resource() == object.name, "")
        }
        "orphan" | "batch.kubernetes.io/job-tracking" => Vec::new(),
        directories::FINALIZER | snapshots::FINALIZER => {
            let node = object
                .labels
                .get(directories::NODE)
                .cloned()
                .unwrap_or_default();
            let cause = if object.namespace.is_empty() {
                DataRemains(node)
            } else {
                SnapshotInUse
            };
            return vec![cause.of(object).advisory(overdue < LATE)];
        }
        _ => {
            let (field, mut managers) =
                (format!("v:\"{finalizer}\""), object.managers().into_iter());
            let owner = managers.find(|it| {
                it.fields_v1["f:metadata"]["f:finalizers"]
                    .get(&field)
                    .is_some()
            });
            let index = object
                .finalizers
                .iter()
                .position(|own| own == finalizer)
                .unwrap_or(0);
            let cause = Finalizer(finalizer.into(), index, owner.map(|it| it.manager));
            return vec![
                cause
                    .of(object)
                    .shared(finalizer)
                    .advisory(overdue < PROMPT),
            ];
        }
    };
    let mut behind = Any::each(behind)
        .filter(|other| other.uid != object.uid)
        .peekable();
    if behind.peek().is_none() && overdue >= LATE {
        return vec![OwnFinalizer(finalizer.into()).of(object)];
    }
    inquiry.follow_all(behind)
}

/// Returns the objects that are being deleted, of the chosen kinds and with `text` in them, as far
/// as the caller may list them.
///
/// They are returned as the cache's entries, since a namespace may have hundreds of megabytes of
/// them.
pub fn leaving(
    inquiry: &Inquiry,
    namespace: &str,
    is_chosen: impl Fn(&Kind) -> bool,
    text: &str,
) -> Vec<Arc<Entry>> {
    let mut found = Vec::new();
    for kind in inquiry
        .kinds()
        .iter()
        .filter(|kind| (kind.namespaced() || namespace.is_empty()) && is_chosen(kind))
    {
        let is_wanted =
            |entry: &Entry| mentions(entry, r#""deletionTimestamp""#) && mentions(entry, text);
        let candidates = inquiry.search((&kind.group, &kind.resource), namespace, is_wanted);
        let is_leaving = |entry: &Arc<Entry>| {
            Any::parse(entry.to_json()).is_some_and(|object| object.is_leaving())
        };
        found.extend(
            candidates
                .into_iter()
                .filter(is_leaving)
                .take(MAX_DEPENDENTS),
        );
    }
    found
}

fn namespace(inquiry: &Inquiry, namespace: &Namespace) -> Vec<Problem> {
    let content = leaving(inquiry, &namespace.name, |_| true, "");
    let recorded = |name| {
        namespace
            .status
            .conditions
            .if_true(name)
            .map(|condition| condition.message.clone())
    };
    let recorded = [
        recorded("NamespaceDeletionDiscoveryFailure").map(DiscoveryFails),
        recorded("NamespaceDeletionContentFailure").map(DeletionRejected),
        recorded("NamespaceFinalizersRemaining")
            .filter(|_| content.is_empty())
            .map(ContentRemains),
    ];
    let foreign = namespace
        .spec
        .finalizers
        .iter()
        .filter(|it| *it != "kubernetes")
        .cloned()
        .map(NamespaceFinalizer);
    let own = recorded
        .into_iter()
        .flatten()
        .chain(foreign)
        .map(|cause| cause.of(namespace));
    inquiry
        .follow_all(Any::each(content))
        .into_iter()
        .chain(own)
        .collect()
}
