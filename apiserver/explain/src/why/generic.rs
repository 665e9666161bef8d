//! Checks for objects of any kind: conditions, an operator that is absent, lasting warnings and
//! dropped fields.

use std::collections::BTreeSet;

use apiserver_cluster::observed::{Access, Noted};
use apiserver_registry::Kind;
use apiserver_schema::FieldValidation;
use apiserver_validation::fields::Fields;

use super::admission::denials;
use super::prelude::*;

/// Conditions that say by "False" that something is wrong, and those that say so by "True".
const GOOD: [&str; 8] = [
    "Ready",
    "Available",
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Established",
    "NamesAccepted",
    "Synced",
];
const BAD: [&str; 4] = ["Failed", "Degraded", "Stalled", "Denied"];
/// Seconds in which a controller that runs has seen an object.
const PROMPT: i64 = 10;
/// Clients begin a watch anew at least so often.
const MAX_WATCH_TIME: u32 = 1800;
/// The reasons of events for states that last. Others come and go with every start of a pod, or are
/// found in a status.
const LASTING: &str = "CertManagerNotInstalled CertificateFailed DNSConfigForming InvalidAnnotation InvalidIPAddress \
    InvalidSelector InvalidSnapshotSchedule MissingClusterDNS MultiplePodDisruptionBudgets OwnerRefInvalidNamespace SelectingAll TooManyAddressesToMirror \
    UnmanagedPods VolumeFailedDelete VolumeResizeFailed";

/// Returns false only for an object in whose status [`custom`] finds nothing.
pub fn is_suspect(kind: &Kind, entry: &Entry) -> bool {
    triage::false_condition(entry)
        || BAD
            .iter()
            .any(|name| mentions(entry, &format!(r#""type":"{name}""#)))
        || (kind.has_status() && !mentions(entry, r#""status":{""#))
}

pub fn custom(inquiry: &Inquiry, object: &Custom) -> Finding {
    // An operator's object is mostly unwell because the workloads that it has made are.
    let made = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, PODS]
        .into_iter()
        .filter(|_| !object.namespace.is_empty());
    let owned = Vec::from_iter(
        made.flat_map(|it| inquiry.search(it, &object.namespace, |it| mentions(it, &object.uid))),
    );
    let (unattended, conditions) = (
        unattended(inquiry, object, !owned.is_empty()),
        object.conditions(),
    );
    let state = if conditions.is_empty() {
        "exists, and reports no conditions"
    } else {
        "reports conditions"
    };
    let is_bad = |it: &Condition| match &*it.status {
        "False" => GOOD.contains(&&*it.r#type),
        status => status == "True" && BAD.contains(&&*it.r#type),
    };
    let bad = conditions
        .into_iter()
        .filter(is_bad)
        .map(|condition| BadCondition(condition).of(object));
    Finding::new(state, inquiry.follow_all(Any::each(owned)))
        .and(unattended)
        .and(bad)
}

/// Checks an object without a status, or with one of an earlier generation. `owns` tells that
/// something was made for it.
fn unattended(inquiry: &Inquiry, object: &Custom, owns: bool) -> Vec<Problem> {
    // The cluster's own controllers serve Gateway API, and only the objects of their class.
    let kind = inquiry
        .kind_named(&object.group, &object.kind)
        .filter(|it| it.group != GATEWAY_API && inquiry.is_custom(it));
    let is_untouched = !owns
        && object.status.as_object().is_none_or(|it| it.is_empty())
        && object.finalizers.is_empty();
    let is_behind =
        (1..object.generation).contains(&object.status.int("observedGeneration").unwrap_or(0));
    let age = inquiry.age(object.last_written());
    let Some(kind) = kind.filter(|_| age >= PROMPT && (is_untouched || is_behind)) else {
        return Vec::new();
    };
    // Many kinds are only read, and never get a status.
    let expects_status = is_behind || kind.has_status();
    let explained = |problem: Problem| {
        let may_be_meant = !expects_status && matches!(problem.cause, Cause::Object(NotWatched(_)));
        problem
            .detail(Detail::Untouched(object.to_ref(), Age(age), is_behind))
            .advisory(may_be_meant)
    };
    of_operator(inquiry, object, &kind, expects_status)
        .into_iter()
        .map(explained)
        .collect()
}

fn of_operator(
    inquiry: &Inquiry,
    object: &Meta,
    kind: &Kind,
    expects_status: bool,
) -> Vec<Problem> {
    let (observed, resource) = (inquiry.sources.servers(), kind.group_resource());
    let is_of_kind = |it: &&Noted<Access>| {
        it.what.group == kind.group && it.what.resource.split('/').next() == Some(&kind.resource)
    };
    let covers =
        |it: &&Noted<Access>| it.what.namespace.is_empty() || it.what.namespace == object.namespace;
    let denied = observed
        .denials
        .iter()
        .filter(is_of_kind)
        .filter(covers)
        .take(5);
    let accounts = denied.filter_map(|it| {
        Some(Ref::new(
            "ServiceAccount",
            &it.namespace,
            it.what.user.rsplit(':').next()?,
        ))
    });
    let denied = Vec::from_iter(
        accounts.flat_map(|account| denials::of_account(inquiry, account, |_| true)),
    );
    if !denied.is_empty() {
        return denied;
    }
    let mut watches: Vec<_> = observed.watches.iter().filter(is_of_kind).collect();
    watches.sort_by_key(|watch| watch.seconds_ago);
    let pod_of = |it: &Noted<Access>| {
        inquiry
            .find::<Pod>(&it.namespace, &it.what.pod)
            .filter(|pod| !pod.has_ended())
    };
    let (current, earlier): (Vec<_>, Vec<_>) = watches.into_iter().partition(|it| {
        it.seconds_ago <= MAX_WATCH_TIME
            && (it.what.pod.is_empty() || pod_of(it).is_some_and(|pod| pod.is_ready()))
    });
    let cause = if let Some(watch) = current.iter().copied().find(covers) {
        if expects_status {
            let (this, watcher) = (object.to_ref(), operator(watch));
            inquiry.note(format!(
                "{this} has no current status, although {watcher} watches its kind. See its log."
            ));
        }
        return inquiry.follow_all(pod_of(watch).filter(|_| inquiry.is_direct()));
    } else if let Some(watch) = current.first() {
        let watched = current
            .iter()
            .filter(|it| it.what.user == watch.what.user)
            .map(|it| &it.what.namespace);
        let visible =
            BTreeSet::from_iter(watched.filter(|namespace| inquiry.may_list(PODS, namespace)));
        WatchedElsewhere(operator(watch), resource.clone(), List::if_any(visible))
    } else if let Some(watch) = earlier
        .into_iter()
        .find(|it| !it.what.pod.is_empty() || it.what.user.is_empty())
    {
        if let Some(behind) = pod_of(watch)
            .map(|pod| inquiry.follow_server(&pod))
            .filter(|it| !it.is_empty())
        {
            return behind;
        }
        OperatorGone(
            operator(watch),
            resource.clone(),
            Age(watch.seconds_ago.into()),
        )
    } else {
        NotWatched(resource.clone())
    };
    vec![cause.of(object).shared(resource)]
}

fn operator(watch: &Noted<Access>) -> String {
    match (watch.what.user.as_str(), watch.what.pod.as_str()) {
        ("", _) => "an operator that you may not see".to_owned(),
        (user, "") => format!("the user {user}"),
        (_, pod) => format!(
            "the operator {} in namespace {}",
            Ref::new("Pod", "", pod),
            watch.namespace
        ),
    }
}

/// Finds the warnings that only an event tells, while the object is still as its controller found
/// it.
pub fn warnings(inquiry: &Inquiry, object: &Meta, known: &[Problem]) -> Vec<Problem> {
    if !inquiry.may_list(EVENTS, non_empty(&object.namespace).unwrap_or("default")) {
        return Vec::new();
    }
    let is_current = |event: &Event| match &*event.reason {
        // It is told once, however often the object is edited afterwards.
        "UnsupportedAnnotation" => object
            .annotations
            .keys()
            .any(|key| event.message.contains(&format!("{key} "))),
        reason => LASTING.split(' ').any(|it| it == reason) && event.last >= object.last_written(),
    };
    let is_new = |event: &Event| {
        known
            .iter()
            .all(|it| !it.message().contains(event.message.trim_end_matches('.')))
    };
    let events = inquiry.events(object).into_iter();
    let since_success = events
        .take_while(|it| !matches!(&*it.reason, "CertificateIssued" | "VolumeResizeSuccessful"));
    let warnings = since_success
        .filter(|event| event.r#type == "Warning" && is_current(event) && is_new(event));
    warnings
        .map(|event| {
            Warning(event.message.clone())
                .of(object)
                .keyed(event.message)
        })
        .collect()
}

/// Without strict validation the API server drops unknown fields. Only `kubectl apply` on the
/// client's side keeps the manifest.
pub fn unknown_fields(inquiry: &Inquiry, object: &Meta) -> Option<Problem> {
    let applied = object.annotation("kubectl.kubernetes.io/last-applied-configuration")?;
    let mut manifest = serde_json::from_str(applied).ok()?;
    let kind = inquiry
        .kind_of(&manifest)
        .filter(|kind| object.group_and_kind() == (&kind.group, &kind.kind))?;
    let warnings = match &kind.form {
        Some(form) => form.decode(&mut manifest),
        None => {
            let schema =
                apiserver_schema::builtin().kind(&kind.group, &kind.version, &kind.kind)?;
            apiserver_schema::decode(&mut manifest, schema, FieldValidation::Warn)
        }
    };
    let fields = List::if_any(
        warnings
            .ok()?
            .iter()
            .filter_map(|warning| recorded::unknown_field(warning)),
    )?;
    Some(UnknownField(fields, kind.form.is_some()).of(object))
}
