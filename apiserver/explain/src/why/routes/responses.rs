//! The errors that the gateway has sent for an Ingress or a route.

use std::collections::{BTreeMap, BTreeSet};

use keelson_grpc::observation::Response;
use keelson_grpc::observation::response::Reason;

use crate::why::prelude::*;

/// `has_problem` tells that the objects behind the route have one, which explains a backend that
/// cannot be reached.
pub fn of_route(inquiry: &Inquiry, route: &Route, has_problem: bool) -> Vec<Problem> {
    let (age, mut kinds, mut unrouted) = (
        inquiry.age(route.last_written()),
        BTreeMap::<_, Vec<_>>::new(),
        Vec::new(),
    );
    // What came before the route's last edit, or while that was on its way to the gateway, says
    // nothing about it.
    for it in inquiry
        .sources
        .nodes()
        .responses
        .iter()
        .filter(|it| Times::sum(it.seen).ago() + 1 < age)
    {
        if (&it.kind, &it.namespace, &it.name) == (&route.kind, &route.namespace, &route.name) {
            // The gateway's own errors come first.
            kinds
                .entry((it.error.is_empty(), it.status, &it.error))
                .or_default()
                .push(it);
        } else if it.name.is_empty() && it.status == 404 && inquiry.is_direct() {
            unrouted.push(it);
        }
    }
    let routed = kinds
        .values()
        .filter_map(|all| of_kind(inquiry, route, all, has_problem));
    routed
        .chain(
            without_rule(inquiry, route, unrouted)
                .filter(|_| inquiry.may_observe(&route.namespace)),
        )
        .collect()
}

fn of_kind(
    inquiry: &Inquiry,
    route: &Route,
    all: &[&Response],
    has_problem: bool,
) -> Option<Problem> {
    let last = all
        .iter()
        .min_by_key(|response| response.seen.map(|seen| seen.seconds_ago))?;
    let (times, never) = (
        Times::sum(all.iter().filter_map(|it| it.seen)),
        all.iter().all(|it| !it.has_succeeded),
    );
    let sent = Sent {
        route: route.to_ref(),
        status: last.status,
        error: last.error.clone(),
        times,
    };
    let may_mismatch = || never && !(last.protocol == "HTTP" && speaks_plain_http(inquiry, route));
    let cause = match last.reason() {
        Reason::BodyTooLarge => BodyTooLarge(sent),
        Reason::RateLimit => RateLimited(sent),
        Reason::ConnectionLimit => ConnectionsLimited(sent),
        Reason::AddressNotAllowed => AddressNotAllowed(sent),
        Reason::SignOnFailed => SignOnFailed(sent),
        Reason::Overloaded => BackendOverloaded(sent),
        // These pass with every start of a pod, so they count only while nothing else explains them
        // and they go on.
        Reason::ConnectTimeout | Reason::ConnectFailed
            if has_problem || times.ago() > 15 || !times.is_ongoing() =>
        {
            return None;
        }
        Reason::ConnectTimeout => BackendSilent(sent),
        Reason::ConnectFailed => BackendUnreachable(sent),
        Reason::Untrusted => BackendUntrusted(sent),
        Reason::ResponseTimeout => BackendTimeout(sent),
        Reason::NoTls => BackendWithoutTls(sent),
        Reason::InvalidResponse if may_mismatch() => ProtocolMismatch(sent, last.protocol.clone()),
        Reason::InvalidResponse => BackendBroke(sent),
        // Clients bring on the gateway's other errors.
        Reason::Other if !last.error.is_empty() => return None,
        Reason::Other => match last.status {
            300..400 => RedirectLoop(times),
            400 if last.protocol == "HTTP" && may_mismatch() => {
                ProtocolMismatch(sent, last.protocol.clone())
            }
            404 => wrong_path(route, &last.path, never)?(times),
            _ => return None,
        },
    };
    let problem = cause
        .of(route)
        .detail(Detail::LastRequest(format!("{}{}", last.host, last.path)));
    Some(if times.is_ongoing() {
        problem
    } else {
        problem.advisory(true)
    })
}

/// Returns true if each backend has a pod that passes a plain HTTP probe on the route's port.
fn speaks_plain_http(inquiry: &Inquiry, route: &Route) -> bool {
    let is_probed = |(namespace, name, port): (&str, &str, String)| {
        let service: Service = inquiry.find(namespace, name)?;
        let pod = Pod::each(inquiry.behind(&service)).find(Pod::is_ready)?;
        let port = service.port(&port)?.target_in(&pod)?;
        let probes = pod.containers().flat_map(Container::probes);
        let mut targets = probes.filter_map(|probe| probe.http_get.as_ref());
        Some(
            targets
                .any(|it| it.scheme != "HTTPS" && pod.port_number("TCP", &it.port) == Some(port)),
        )
    };
    let mut backends = route.backends().into_iter();
    backends.all(|backend| is_probed(backend) == Some(true))
}

/// A backend that has served other requests is only blamed if it does not know the rule's own path.
fn wrong_path(
    route: &Route,
    path: &str,
    has_never_succeeded: bool,
) -> Option<fn(Times) -> RouteCause> {
    let mut prefixes = route
        .paths()
        .filter_map(|rule| non_empty(rule.path.trim_end_matches('/')));
    let prefix = prefixes.find(|prefix| path.starts_with(prefix));
    let has_filter = route
        .spec
        .rules
        .iter()
        .flat_map(|rule| &rule.filters)
        .any(|it| it.r#type == "URLRewrite");
    let rewrites = has_filter
        || route
            .annotation("nginx.ingress.kubernetes.io/rewrite-target")
            .is_some();
    let counts = (prefix.is_some() || rewrites)
        && (has_never_succeeded || prefix == Some(path.trim_end_matches('/')));
    counts.then_some(if rewrites { BadRewrite } else { PrefixKept })
}

/// Returns true if a rule of an Ingress surely takes the request.
fn takes(ingress: &Route, host: &str, path: &str) -> bool {
    let mut rules = ingress
        .spec
        .rules
        .iter()
        .filter(|rule| rule.host == host)
        .flat_map(|rule| &rule.http.paths);
    rules.any(|rule| {
        let rest = path
            .strip_prefix(rule.path.trim_end_matches('/'))
            .filter(|_| rule.path_type != "Exact");
        rule.path == path || rest.is_some_and(|rest| rest.starts_with('/'))
    })
}

fn without_rule(inquiry: &Inquiry, route: &Route, unrouted: Vec<&Response>) -> Option<Problem> {
    let name = |response: &Response| {
        response
            .host
            .split(':')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase()
    };
    let is_own = |response: &&Response| {
        !response.host.is_empty() && route.hosts().any(|host| *host == name(response))
    };
    let (own, others): (Vec<_>, Vec<_>) = unrouted.into_iter().partition(is_own);
    // A host may be another tenant's secret.
    if let Some(hosts) = List::if_any(BTreeSet::from_iter(others.into_iter().map(name)))
        && inquiry.may_observe("")
    {
        inquiry
            .note(format!("The gateway has lately responded with 404 to requests that no rule matches, for: {hosts}."));
    }
    // Whoever writes a route can name any host, and must not learn of another tenant's requests by
    // that.
    let (first, conditions) = (own.first()?, route.read::<Custom>()?.conditions());
    let is_accepted = !route.status.load_balancer.ingress.is_empty()
        || conditions.iter().any(|it| it.r#type == "Accepted");
    let is_bad = |it: &Condition| {
        it.status == "False" || it.r#type.contains("Conflict") || it.reason.contains("Conflict")
    };
    let has_hosts =
        is_accepted && route.port_errors().next().is_none() && !conditions.iter().any(is_bad);
    let (url, times) = (
        format!("{}{}", first.host, first.path),
        Times::sum(own.iter().filter_map(|it| it.seen)),
    );
    let cause = match takes(route, &name(first), &first.path) {
        true => OtherAddress(url, times),
        false => NoRuleMatches(url, route.paths().map(|rule| &rule.path).collect(), times),
    };
    (has_hosts || inquiry.may_observe("")).then(|| cause.of(route))
}
