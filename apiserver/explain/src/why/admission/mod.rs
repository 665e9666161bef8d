//! Requests that the API server has rejected. A controller records the error with which it could
//! not create an object.

pub mod denials;
pub mod webhooks;

use keelson_formats::quantity::Quantity;

use crate::why::prelude::*;

/// Explains the owner's last attempt to create something, if that failed.
pub fn last_failure(inquiry: &Inquiry, owner: &Meta) -> Option<Problem> {
    let events = inquiry.events(owner);
    let last = events
        .iter()
        .find(|event| matches!(&*event.reason, "FailedCreate" | "SuccessfulCreate"))?
        .last;
    // The creations of one batch run side by side, and their events come in any order.
    let failure = events
        .iter()
        .find(|event| event.last >= last && event.reason == "FailedCreate")?;
    rejected(inquiry, owner, &failure.message)
}

pub fn rejected(inquiry: &Inquiry, owner: &Meta, message: &str) -> Option<Problem> {
    let (rejection, name, error) = recorded::rejection(message);
    let (namespace, workload, error) = (
        &*owner.namespace,
        inquiry.workload_of(owner),
        error.to_owned(),
    );
    let quota = Ref::new("ResourceQuota", namespace, name);
    let problem = match rejection {
        Rejection::QuotaFull => {
            (!was_raised(inquiry, &quota, &error)).then(|| QuotaExceeded(workload, error).at(quota))
        }
        Rejection::QuotaUnmet => Some(QuotaNeedsResources(workload, error).at(quota)),
        Rejection::WebhookDenial => Some(WebhookDenied(name.into(), error).at(workload)),
        Rejection::WebhookFailure => Some(webhooks::unreachable(inquiry, workload, name, error)),
        Rejection::Policy => {
            let policy = Ref::new("ValidatingAdmissionPolicy", "", name);
            Some(
                PolicyDenied(workload, error.clone())
                    .at(policy)
                    .keyed(error),
            )
        }
        Rejection::Missing(ACCOUNTS) => inquiry.unless_found(ACCOUNTS, namespace, name, workload),
        Rejection::Missing(class) => inquiry.unless_found(class, "", name, workload),
        Rejection::PodSecurity => Some(PodSecurity(error).at(workload)),
        Rejection::LimitRange => {
            let ranges = Any::each(inquiry.entries_if_allowed(("", "limitranges"), namespace));
            Some(
                ranges
                    .map(|range| range.to_ref())
                    .fold(LimitRange(error).at(workload), Problem::involving),
            )
        }
        Rejection::Other => Some(CreateFailed(error).at(workload)),
    };
    if problem.is_none() {
        let workload = inquiry.workload_of(owner);
        inquiry
            .note(format!("{name} has changed since it held up {workload}, whose controller tries again by itself."));
    }
    problem
}

fn was_raised(inquiry: &Inquiry, quota: &Ref, error: &str) -> bool {
    let parse = |text: &str| text.parse::<Quantity>().ok();
    match (
        inquiry.lookup::<Quota>(QUOTAS, &quota.namespace, &quota.name),
        recorded::quota_limits(error),
    ) {
        (Lookup::Found(quota), Some(mut limits)) => limits.all(|(name, then)| {
            quota
                .spec
                .hard
                .get(name)
                .is_none_or(|now| parse(now) > parse(then))
        }),
        (lookup, _) => matches!(lookup, Lookup::Missing),
    }
}
