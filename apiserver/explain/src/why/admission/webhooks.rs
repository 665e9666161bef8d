//! Admission webhooks that have no server, were slow, failed, or denied a request.

use apiserver_cluster::observed::{Call, Noted, Outcome};
use keelson_grpc::observation::Seen;
use keelson_process::recent::RETENTION;

use crate::why::prelude::*;

/// Each failure is felt by a client, so even a rare one counts for so many seconds.
const CURRENT: i64 = 300;

pub fn configuration(inquiry: &Inquiry, configuration: &WebhookConfiguration) -> Finding {
    let serverless = configuration.webhooks.iter().filter_map(|hook| {
        Some(
            WebhookUnreachable(hook.name.clone(), behind(inquiry, hook)?.to_string())
                .of(configuration)
                .shared(&hook.name),
        )
    });
    let finding = Finding::new(
        format!("has {}", counted(configuration.webhooks.len(), "webhook")),
        serverless,
    );
    finding.and(observed(inquiry, |call| {
        call.what.configuration == configuration.name
    }))
}

pub fn unreachable(inquiry: &Inquiry, workload: Ref, name: &str, error: String) -> Problem {
    for configuration in WebhookConfiguration::each(
        WEBHOOKS
            .map(|it| inquiry.entries_if_allowed(it, ""))
            .concat(),
    ) {
        if let Some(hook) = configuration.webhooks.iter().find(|hook| hook.name == name) {
            return WebhookUnreachable(name.into(), error)
                .of(&configuration)
                .shared(name)
                .detail(behind(inquiry, hook));
        }
    }
    HiddenWebhookUnreachable(name.into(), error)
        .at(workload)
        .shared(name)
}

/// Finds what is wrong with the Service of a webhook.
fn behind(inquiry: &Inquiry, hook: &Webhook) -> Option<Detail> {
    let named = hook
        .client_config
        .service
        .as_ref()
        .map(|it| Ref::new("Service", &it.namespace, &it.name))?;
    match inquiry.lookup::<Any>(SERVICES, &named.namespace, &named.name) {
        Lookup::Found(service) => Some(Detail::BehindWebhook(
            named,
            inquiry.follow_server(&service).first()?.message(),
        )),
        Lookup::Missing => Some(Detail::NoWebhookService(named)),
        Lookup::Hidden => None,
    }
}

/// Finds the calls about objects of the same kind, or about the pods that it makes. A denial counts
/// if nothing was written since.
pub fn of_object(inquiry: &Inquiry, object: &Meta) -> Vec<Problem> {
    let Some(kind) = inquiry.kind_named(&object.group, &object.kind) else {
        return Vec::new();
    };
    let (makes_pods, written) = (
        matches!(&*kind.group, "apps" | "batch"),
        inquiry.age(object.last_written()),
    );
    let problems = observed(
        inquiry,
        |Noted {
             namespace,
             what,
             seconds_ago,
             ..
         }| {
            let is_of_kind = what.resource == kind.resource && what.group == kind.group;
            match what.outcome {
                _ if *namespace != object.namespace => false,
                Outcome::Denied => {
                    is_of_kind && what.name == object.name && written >= i64::from(*seconds_ago)
                }
                _ => is_of_kind || (makes_pods && what.resource == "pods"),
            }
        },
    );
    problems
        .into_iter()
        .map(|problem| problem.advisory(true))
        .collect()
}

pub fn observed(inquiry: &Inquiry, is_meant: impl Fn(&Noted<Call>) -> bool) -> Vec<Problem> {
    let calls = inquiry.sources.servers().webhooks.iter();
    calls
        .filter(|call| is_meant(call))
        .filter_map(|call| of_call(inquiry, call))
        .collect()
}

fn of_call(inquiry: &Inquiry, call: &Noted<Call>) -> Option<Problem> {
    let (what, times) = (
        &call.what,
        Times(Seen {
            count: call.count,
            seconds_ago: call.seconds_ago,
        }),
    );
    let configurations = WEBHOOKS[usize::from(!what.is_mutating)];
    let configuration = WebhookConfiguration::from_value(&inquiry.outline(
        configurations,
        "",
        &what.configuration,
    )?);
    if inquiry.age(configuration.last_written()) <= times.ago() {
        return None;
    }
    // The outline that a caller gets who may not read the configuration has no webhooks.
    let hook = configuration
        .webhooks
        .iter()
        .find(|hook| hook.name == what.webhook);
    let object = if hook.is_some() {
        configuration.to_ref()
    } else {
        Ref::new("Namespace", "", &call.namespace)
    };
    let (name, resource, message) = (
        what.webhook.clone(),
        what.resource.clone(),
        call.message.clone(),
    );
    let cause = match (
        what.outcome,
        hook.filter(|hook| has_recovered(inquiry, hook, call)),
    ) {
        (Outcome::Ignored, Some(hook)) if what.is_mutating && resource == "pods" => {
            // A single call was for a pod of that very second.
            let first = times.ago()
                + if call.count == 1 {
                    2
                } else {
                    RETENTION.as_secs() as i64
                };
            let meanwhile = times.ago() - 1..=first.min(inquiry.age(configuration.created));
            let pods =
                Any::each(inquiry.selected(PODS, &call.namespace, &hook.object_selector.parse()));
            let passed = pods
                .filter(|pod| !pod.is_leaving() && meanwhile.contains(&inquiry.age(pod.created)));
            WebhookWasDown(name, List::if_any(passed.map(|pod| pod.to_ref()))?, times)
        }
        (Outcome::Ignored | Outcome::Failed, Some(_)) => return None,
        (Outcome::Ignored, None) => WebhookIgnored(name, resource, times, message),
        (Outcome::Failed, None) => WebhookFails(name, resource, times, message),
        (Outcome::Slow, _) => WebhookSlow(name, resource, times, message),
        (Outcome::Denied, _) => {
            WriteDenied(name, format!("{resource}/{}", what.name), times, message)
        }
    };
    let problem = cause
        .at(object)
        .shared(&what.webhook)
        .detail(hook.and_then(|hook| behind(inquiry, hook)));
    Some(if times.ago() > CURRENT {
        problem.advisory(true)
    } else {
        problem
    })
}

/// Returns true if a pod behind the webhook's Service has become ready since the last failure, or
/// that failure was for want of one.
fn has_recovered(inquiry: &Inquiry, hook: &Webhook, call: &Noted<Call>) -> bool {
    let service = hook
        .client_config
        .service
        .as_ref()
        .and_then(|named| inquiry.find(&named.namespace, &named.name));
    let mut ready =
        Pod::each(service.map(|it| inquiry.behind(&it)).unwrap_or_default()).filter(Pod::is_ready);
    ready.any(|pod| {
        recorded::lacks_endpoints(&call.message)
            || inquiry.age(pod.ready_since()) < call.seconds_ago.into()
    })
}
