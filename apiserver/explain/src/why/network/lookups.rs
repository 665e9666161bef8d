//! Names that did not resolve, and the Service that was probably meant.

use std::cmp::Reverse;
use std::net::IpAddr;

use keelson_grpc::observation::Lookup;

use super::name_servers::{self, Rule};
use crate::why::prelude::*;

/// Only the most frequent of one pod are explained.
const MAX_LOOKUPS: usize = 5;
/// Libraries ask for these to find out where they run.
const PROBED: [&str; 6] = [
    "metadata",
    "metadata.google.internal",
    "instance-data",
    "wpad",
    "localhost",
    "ipv4only.arpa",
];

/// What a name may mean: a pod's host name if it has one, a Service and its namespace.
type Reading<'a> = (&'a str, &'a str, &'a str);

pub fn of_pod(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let observed = inquiry
        .sources
        .nodes()
        .of_pod(inquiry, pod)
        .into_iter()
        .flat_map(|it| &it.lookups);
    let is_noise =
        |name: &str| PROBED.contains(&name) || name == pod.name || name.parse::<IpAddr>().is_ok();
    let mut lookups =
        Vec::from_iter(observed.filter_map(|lookup| Some((lookup, Times(lookup.seen?)))));
    // An earlier pod may have had its address.
    lookups.retain(|(lookup, times)| {
        !is_noise(&lookup.name) && times.ago() <= inquiry.age(pod.created)
    });
    lookups.sort_by_key(|(_, times)| Reverse(times.0.count));
    let problems = lookups
        .into_iter()
        .take(MAX_LOOKUPS)
        .filter_map(|(lookup, times)| {
            let effect = Detail::Unresolved(pod.to_ref(), lookup.name.clone(), times);
            Some(
                explain(inquiry, pod, lookup, times)?
                    .detail(effect)
                    .advisory(!times.is_ongoing()),
            )
        });
    problems.collect()
}

fn readings<'a>(name: &'a str, own: &'a str) -> Vec<Reading<'a>> {
    let labels = name
        .split('.')
        .enumerate()
        .take_while(|(at, label)| *at == 0 || !matches!(*label, "svc" | "cluster"));
    match Vec::from_iter(labels.map(|(_, label)| label))[..] {
        [service] => vec![("", service, own)],
        [first, second] => vec![("", first, second), (first, second, own)],
        [host, service, namespace] => vec![(host, service, namespace)],
        _ => Vec::new(),
    }
}

/// Returns `None` if the name resolves by now.
fn explain(inquiry: &Inquiry, pod: &Pod, lookup: &Lookup, times: Times) -> Option<Problem> {
    let (asked, readings) = (&lookup.name, readings(&lookup.name, &pod.namespace));
    let own = |cause: NetworkCause| cause.of(pod).shared(format!("{} {asked}", pod.namespace));
    if let Some((host, service)) = readings
        .iter()
        .find_map(|it| Some((it.0, inquiry.find::<Service>(it.2, it.1)?)))
    {
        let cause = of_service(inquiry, &service, (asked, host), times)?;
        if let DanglingAlias(_, target) = &cause {
            let by_rule = Rule::of(inquiry, target).problem(target, lookup.is_server_failure);
            let failed = by_rule.or_else(|| {
                lookup
                    .is_server_failure
                    .then(|| name_servers::failed(inquiry, pod, target, true))
            });
            return Some(
                failed
                    .unwrap_or_else(|| own(cause))
                    .involving(service.to_ref()),
            );
        }
        // Only pods that wait for each other's names have no cause of their own.
        if matches!(cause, NoReadyPod(..)) && !service.selects(pod) {
            return inquiry.follow_server(&service).into_iter().next();
        }
        return Some(own(cause).involving(service.to_ref()));
    }
    let is_namespace =
        |name: &str| name == pod.namespace || inquiry.find::<Namespace>("", name).is_some();
    let internal = readings
        .first()
        .filter(|(.., within)| asked.contains(".svc") || is_namespace(within));
    let near = readings
        .iter()
        .find_map(|reading| nearest(inquiry, pod, asked, *reading, internal.is_some()));
    Some(match (internal, near) {
        (Some(&(_, name, within)), near) => {
            own(near.unwrap_or(NoService(name.into(), within.into())))
                .involving(Ref::new("Service", within, name))
        }
        (None, Some(near)) if !lookup.is_server_failure => own(near),
        (None, _) if name_servers::has_newer_rule(inquiry, asked, times) => return None,
        (None, _) => name_servers::failed(inquiry, pod, asked, lookup.is_server_failure),
    })
}

fn of_service(
    inquiry: &Inquiry,
    service: &Service,
    (asked, host): (&str, &str),
    times: Times,
) -> Option<NetworkCause> {
    let (this, pods) = (service.to_ref(), || Pod::each(inquiry.behind(service)));
    let is_short =
        asked == service.name || asked == format!("{}.{}", service.name, service.namespace);
    let misnamed = if is_short {
        NoSearchDomains(this.clone())
    } else {
        WrongSuffix(asked.into(), this.clone())
    };
    if times.is_before(inquiry.age(service.last_written())) {
        return None;
    } else if service.spec.r#type == "ExternalName" {
        return Some(DanglingAlias(this, service.spec.external_name.clone()));
    } else if !service.is_headless() && host.is_empty() {
        return Some(misnamed);
    }
    let is_named = |pod: &Pod| pod.spec.hostname == host && pod.spec.subdomain == service.name;
    let ready = pods().filter(|pod| service.serves(pod) && (host.is_empty() || is_named(pod)));
    let meant =
        pods().find(|pod| !host.is_empty() && (pod.name == host || pod.spec.hostname == host));
    Some(
        match (ready.map(|pod| inquiry.age(pod.ready_since())).max(), meant) {
            (Some(since), _) if times.is_before(since) => return None,
            _ if !service.is_headless() => NotHeadless(this),
            (Some(_), _) => misnamed,
            (None, Some(pod)) if !is_named(&pod) => {
                WrongSubdomain(pod.to_ref(), pod.spec.subdomain, this.name)
            }
            (None, None) if !host.is_empty() && pods().next().is_some() => {
                match waiting_set(inquiry, &this.namespace, host) {
                    Some(set) => PeerNotCreated(set, host.into()),
                    None => NoSuchPod(this, host.into()),
                }
            }
            _ => NoReadyPod(this, asked.into()),
        },
    )
}

/// Returns the StatefulSet that starts its pods in order, and is to have one of this name.
fn waiting_set(inquiry: &Inquiry, namespace: &str, pod: &str) -> Option<Ref> {
    let (name, ordinal) = pod.rsplit_once('-')?;
    let set: Workload = inquiry.lookup(STATEFUL_SETS, namespace, name).found()?;
    let is_wanted = ordinal.parse::<i64>().ok()? < set.wanted();
    (is_wanted && set.spec.pod_management_policy == "OrderedReady").then(|| set.to_ref())
}

/// Searches the Services that the caller may list. A name that may be the internet's needs the very
/// name of a Service.
fn nearest(
    inquiry: &Inquiry,
    pod: &Pod,
    asked: &str,
    reading: Reading,
    is_internal: bool,
) -> Option<NetworkCause> {
    let (host, name, within) = Some(reading).filter(|(host, ..)| is_internal || host.is_empty())?;
    let distances = |it: &Entry| {
        [(within, it.namespace()), (name, it.name())]
            .map(|it| strsim::damerau_levenshtein(it.0, it.1))
    };
    let candidates = inquiry.search(SERVICES, "", |service| match service.name() == name {
        true => is_internal || distances(service)[0] <= 2,
        false => is_internal && service.namespace() == within && is_alike(name, service.name()),
    });
    let Some(service) = candidates
        .iter()
        .min_by_key(|service| (service.name() != name, distances(service)))
    else {
        let mut workloads = [DEPLOYMENTS, STATEFUL_SETS, PODS]
            .into_iter()
            .filter(|_| is_internal);
        return Some(NotExposed(
            workloads
                .find_map(|it| inquiry.lookup::<Any>(it, within, name).found())?
                .to_ref(),
        ));
    };
    let labels = [
        host,
        service.name(),
        if service.namespace() == pod.namespace {
            ""
        } else {
            service.namespace()
        },
    ];
    let right = Vec::from_iter(labels.into_iter().filter_map(non_empty)).join(".");
    Some(NearService(
        asked.into(),
        Ref::new("Service", service.namespace(), service.name()),
        right,
    ))
}

/// Charts and people add words to a name, as in `shop-redis` and `redis-svc`.
fn is_alike(wanted: &str, name: &str) -> bool {
    let has_word = |whole: &str, word: &str| format!("-{whole}-").contains(&format!("-{word}-"));
    is_near(wanted, name)
        || has_word(name, wanted)
        || has_word(wanted, name)
        || name.starts_with(wanted)
}
