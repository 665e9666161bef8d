//! A controller could not create an object: which part of admission has rejected it, by the error that the controller recorded.

use keelson_objects::meta;
use keelson_objects::quantity::Quantity;
use keelson_process::terminal::quoted;
use serde_json::Value;

use super::configuration::missing;
use super::finding::Cause;
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{Ref, SERVICES, between};
use crate::view::{Lookup, parsed};

pub const WEBHOOKS: [&str; 2] = ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"];

/// The error of the owner's last attempt to create something, if that failed.
pub fn last_failure(inquiry: &Inquiry, owner: &Value) -> Vec<Cause> {
    let events = inquiry.events(owner);
    let last = events.iter().find(|event| matches!(event.text("reason"), "FailedCreate" | "SuccessfulCreate"));
    // The creations of one batch run side by side, and their events come in any order.
    let is_as_new = |event: &&Value| Some(event.text("lastTimestamp")) >= last.map(|last| last.text("lastTimestamp"));
    let failure = events.iter().filter(is_as_new).find(|event| event.text("reason") == "FailedCreate");
    failure.map(|event| causes(inquiry, owner, event.text("message"))).unwrap_or_default()
}

pub fn causes(inquiry: &Inquiry, owner: &Value, recorded: &str) -> Vec<Cause> {
    let (namespace, workload) = (meta::namespace(owner), inquiry.workload_of(owner));
    let error = between(recorded, "is forbidden: ", "").or(between(recorded, "error: ", "")).or(between(
        recorded,
        "Error creating: ",
        "",
    ));
    let error = error.unwrap_or(recorded);
    let pods = format!("the pods of {workload}");
    let cause = if let Some((name, amounts)) =
        between(error, "exceeded quota: ", "").and_then(|rest| rest.split_once(", "))
    {
        let quota = Ref::new("ResourceQuota", namespace, name);
        if was_raised(inquiry, &quota, amounts) {
            return retried(inquiry, &quota, &workload);
        }
        let message = format!("{quota} has no room for {pods}: exceeded quota, {amounts}");
        Cause::new(
            "QuotaExceeded",
            quota,
            message,
            "raise the quota, lower the requests or replicas, or delete what is not needed",
        )
    } else if let Some((name, lack)) = between(error, "failed quota: ", "").and_then(|rest| rest.split_once(": ")) {
        let quota = Ref::new("ResourceQuota", namespace, name);
        let message = format!("{quota} rejects {pods}: they {lack}");
        Cause::new(
            "QuotaNeedsResources",
            quota,
            message,
            "set these resources in each container, or give the namespace a LimitRange with defaults",
        )
    } else if error.contains("violates PodSecurity") {
        let next = format!(
            "set these fields in the pod template, or lower the label pod-security.kubernetes.io/enforce of namespace {namespace}"
        );
        Cause::new("PodSecurity", workload, format!("Pod Security rejects {pods}: {error}"), next)
    } else if let Some(name) = between(recorded, "admission webhook \"", "\" denied") {
        let why = between(recorded, "denied the request: ", "").unwrap_or("it gives no reason");
        Cause::new(
            "WebhookDenied",
            workload,
            format!("the admission webhook {name} denies {pods}: {why}"),
            "change the pod template as the webhook asks",
        )
    } else if let Some(name) = between(recorded, "failed calling webhook \"", "\"") {
        return unreachable_webhook(
            inquiry,
            workload,
            name,
            between(recorded, &format!("\"{name}\": "), "").unwrap_or(recorded),
        );
    } else if let Some(name) = between(error, "ValidatingAdmissionPolicy '", "'") {
        let policy = Ref::new("ValidatingAdmissionPolicy", "", name);
        let message = format!("{policy} denies {pods}: {}", between(error, "denied request: ", "").unwrap_or(error));
        Cause::new("PolicyDenied", policy, message, "change the pod template as the policy asks")
            .keyed(workload.arguments())
    } else if let Some(name) = between(error, "serviceaccount \"", "\" not found") {
        missing(inquiry, ("", "serviceaccounts"), Ref::new("ServiceAccount", namespace, name), &workload.to_string())
    } else if let Some(name) = between(error, "no PriorityClass with name ", " was found") {
        missing(
            inquiry,
            ("scheduling.k8s.io", "priorityclasses"),
            Ref::new("PriorityClass", "", name),
            &workload.to_string(),
        )
    } else if let Some(name) = between(error, "RuntimeClass \"", "\" not found") {
        missing(inquiry, ("node.k8s.io", "runtimeclasses"), Ref::new("RuntimeClass", "", name), &workload.to_string())
    } else if error.contains(" usage per ") || error.contains(" limit to request ratio ") {
        let next =
            format!("keep the resources within the bounds: kubectl describe limitrange -n {}", quoted(namespace));
        Cause::new("LimitRange", workload, format!("a LimitRange rejects {pods}: {error}"), next)
    } else {
        Cause::new("CreateFailed", workload, format!("{pods} cannot be created: {error}"), "correct the pod template")
    };
    let Ref { kind, namespace, name } = &cause.object;
    let group = ["", "scheduling.k8s.io", "node.k8s.io"].into_iter().filter(|_| cause.reason == "NotFound");
    let mut kinds = group.filter_map(|group| inquiry.kind_named(group, kind));
    if kinds.any(|kind| inquiry.get((&kind.group, &kind.resource), namespace, name).found().is_some()) {
        return retried(inquiry, &cause.object, &inquiry.workload_of(owner));
    }
    vec![cause]
}

/// The advice has been followed, and the controller has not tried again yet.
fn retried(inquiry: &Inquiry, object: &Ref, workload: &Ref) -> Vec<Cause> {
    inquiry.note(format!("{object} has changed since it held up {workload}, whose controller tries again by itself."));
    Vec::new()
}

/// `amounts` ends with what the quota allowed, as in `limited: pods=2,cpu=1`.
fn was_raised(inquiry: &Inquiry, quota: &Ref, amounts: &str) -> bool {
    let mut limits =
        between(amounts, "limited: ", "").unwrap_or_default().split(',').filter_map(|it| it.split_once('='));
    let parse = |text: &str| text.parse::<Quantity>().ok();
    match inquiry.get(("", "resourcequotas"), &quota.namespace, &quota.name) {
        Lookup::Found(found) => {
            limits.all(|(name, then)| {
                parse(found.at(&["spec", "hard"]).text(name))
                    .is_none_or(|now| parse(then).is_some_and(|then| now > then))
            }) && amounts.contains("limited: ")
        }
        lookup => matches!(lookup, Lookup::Missing),
    }
}

fn unreachable_webhook(inquiry: &Inquiry, workload: Ref, name: &str, error: &str) -> Vec<Cause> {
    let entries: Vec<_> = WEBHOOKS
        .iter()
        .flat_map(|resource| inquiry.entries_if_allowed(("admissionregistration.k8s.io", resource), ""))
        .collect();
    let found = parsed(&entries).find(|it| it.items("webhooks").iter().any(|hook| hook.text("name") == name));
    let message =
        format!("the admission webhook {name} cannot be reached, so no pod of {workload} is admitted: {error}");
    let Some(configuration) = found else {
        return vec![
            Cause::new("WebhookUnreachable", workload, message, "tell the cluster's administrator").keyed(name),
        ];
    };
    let this = Ref::of(&configuration);
    let next = format!("bring its server back, or if it was uninstalled: kubectl delete {this}");
    vec![Cause::new("WebhookUnreachable", this, message, next).keyed(name).detail(behind_webhook(
        inquiry,
        &configuration,
        name,
    ))]
}

/// What is wrong with the Service of a webhook.
pub fn behind_webhook(inquiry: &Inquiry, configuration: &Value, name: &str) -> Option<String> {
    let hook = configuration.items("webhooks").iter().find(|hook| hook.text("name") == name)?;
    let service = Some(hook.at(&["clientConfig", "service"])).filter(|service| service.is_object())?;
    let named = Ref::new("Service", service.text("namespace"), service.text("name"));
    match inquiry.get(SERVICES, &named.namespace, &named.name) {
        Lookup::Found(service) => {
            let behind = inquiry.follow_server(&service).into_iter().next()?;
            Some(format!("behind its {named} in namespace {}: {}", named.namespace, behind.message))
        }
        Lookup::Missing => Some(format!("its {named} does not exist in namespace {}", named.namespace)),
        Lookup::Hidden => None,
    }
}
