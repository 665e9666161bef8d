//! Admission webhooks that were slow, failed, or denied a request.

use apiserver_core::observed::{Call, Noted, Outcome};
use keelson_objects::meta;
use keelson_wire::observation::Seen;
use serde_json::Value;

use super::times::{came_after, is_ongoing, times};
use crate::objects::{Ref, last_written};
use crate::why::finding::Cause;
use crate::why::inquiry::Inquiry;
use crate::why::rejection::{WEBHOOKS, behind_webhook};

/// Of a namespace, or with the empty one of all.
pub fn within(inquiry: &Inquiry, namespace: &str) -> Vec<Cause> {
    causes(inquiry, |call| namespace.is_empty() || call.namespace == namespace)
}

pub fn of_configuration(inquiry: &Inquiry, configuration: &Value) -> Vec<Cause> {
    causes(inquiry, |call| call.what.configuration == meta::name(configuration))
}

/// Calls about objects of its kind, or about the pods that it makes. A denial counts if nothing has been written since.
pub fn of_object(inquiry: &Inquiry, object: &Value) -> Vec<Cause> {
    let Some(kind) = inquiry.kind_of(object) else { return Vec::new() };
    let makes_pods = matches!(&*kind.group, "apps" | "batch");
    let is_meant = |Noted { namespace, what, seconds_ago, .. }: &Noted<Call>| {
        let is_own = what.resource == kind.resource && what.group == kind.group;
        namespace == meta::namespace(object)
            && match what.outcome {
                Outcome::Denied => {
                    is_own
                        && what.name == meta::name(object)
                        && inquiry.age(last_written(object)) >= i64::from(*seconds_ago)
                }
                _ => is_own || (makes_pods && what.resource == "pods"),
            }
    };
    causes(inquiry, is_meant).into_iter().map(|cause| cause.advisory(true)).collect()
}

fn causes(inquiry: &Inquiry, is_meant: impl Fn(&Noted<Call>) -> bool) -> Vec<Cause> {
    inquiry
        .sources
        .servers()
        .webhooks
        .iter()
        .filter(|call| is_meant(call))
        .filter_map(|call| cause(inquiry, call))
        .collect()
}

fn cause(inquiry: &Inquiry, Noted { namespace, what, message, count, seconds_ago }: &Noted<Call>) -> Option<Cause> {
    let (seen, Call { webhook, resource, .. }) = (Seen { count: *count, seconds_ago: *seconds_ago }, what);
    let of_configurations = ("admissionregistration.k8s.io", WEBHOOKS[usize::from(!what.is_mutating)]);
    let configuration = inquiry.outline(of_configurations, "", &what.configuration)?;
    let is_readable = inquiry.may_read(of_configurations, "", &what.configuration);
    if came_after(inquiry.age(last_written(&configuration)) + 3, seen) {
        return None;
    }
    let object = if is_readable { Ref::of(&configuration) } else { Ref::new("Namespace", "", namespace) };
    let (subject, observed) = (format!("the admission webhook {webhook}"), format!("(observed {})", times(seen)));
    let repair = "repair its server, or narrow its rules and namespaceSelector";
    let (reason, message, next) = match what.outcome {
        Outcome::Slow => (
            "WebhookSlow",
            format!("{subject} delays requests for {resource}, the last by {message} {observed}"),
            repair,
        ),
        Outcome::Ignored => (
            "WebhookUnreachable",
            format!(
                "{subject} fails, so requests for {resource} wait for it and then pass without it {observed}: {message}"
            ),
            repair,
        ),
        Outcome::Failed => (
            "WebhookUnreachable",
            format!("{subject} fails, so requests for {resource} are rejected {observed}: {message}"),
            repair,
        ),
        Outcome::Denied => {
            let message = format!("{subject} has denied a write to {resource}/{} {observed}: {message}", what.name);
            ("WebhookDenied", message, "change the object as the webhook asks")
        }
    };
    // Each of these is felt by a client, also if it is rare.
    let is_current = what.outcome != Outcome::Denied && (is_ongoing(seen) || seen.seconds_ago <= 300);
    let cause = Cause::new(reason, object, message, next).keyed(webhook).advisory(!is_current);
    Some(cause.detail(behind_webhook(inquiry, &configuration, webhook)))
}
