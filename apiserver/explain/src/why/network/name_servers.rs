//! Finds which DNS servers were queried for a name outside the cluster. The rules of
//! `coredns-custom` are evaluated with the code of the nodes' DNS servers.

use keelson_corefile::{NAME, NAMESPACE, Source};

use crate::why::prelude::*;

/// What the rules do with a name.
pub enum Rule {
    Rewrite(String),
    /// A `hosts` without `fallthrough` has the name's zone, and not the name.
    Missing,
    Forward(List),
    None,
    /// The caller may not read the rules.
    Hidden,
}

impl Rule {
    pub fn of(inquiry: &Inquiry, name: &str) -> Rule {
        let Some(rules) = inquiry.sources.dns_rules() else {
            return Rule::Hidden;
        };
        let route = rules.route(
            &format!("{}.", name.trim_end_matches('.').to_ascii_lowercase()),
            None,
        );
        match (route.source, route.rewritten) {
            (Source::Servers(servers), _) if servers.addresses.is_empty() => {
                Rule::Forward(["a server that cannot be used"].iter().collect())
            }
            (Source::Servers(servers), _) => Rule::Forward(servers.addresses.iter().collect()),
            (Source::Missing, _) => Rule::Missing,
            (Source::Default, Some(other)) => Rule::Rewrite(other.trim_end_matches('.').to_owned()),
            _ => Rule::None,
        }
    }

    /// Returns the problem of a lookup that has failed, if a rule has decided it.
    pub fn problem(self, name: &str, is_server_failure: bool) -> Option<Problem> {
        let (key, cause) = match self {
            Rule::Forward(servers) if is_server_failure => {
                (servers.to_string(), ForwardFails(name.into(), servers))
            }
            Rule::Forward(servers) => (name.into(), ForwardedNameUnknown(name.into(), servers)),
            Rule::Rewrite(other) => (name.into(), RewrittenNameUnknown(name.into(), other)),
            Rule::Missing => (name.into(), NotInHosts(name.into())),
            Rule::None | Rule::Hidden => return None,
        };
        Some(cause.at(Ref::new("ConfigMap", NAMESPACE, NAME)).keyed(key))
    }
}

/// Returns true if a rule decides the name, and the rules have changed since the last failure. They
/// may be its repair.
pub fn has_newer_rule(inquiry: &Inquiry, name: &str, failures: Times) -> bool {
    let rules = inquiry
        .lookup::<Config>(CONFIG_MAPS, NAMESPACE, NAME)
        .found();
    rules.is_some_and(|rules| failures.is_before(inquiry.age(rules.last_written())))
        && !matches!(Rule::of(inquiry, name), Rule::None)
}

/// Explains a name outside the cluster that has not resolved.
pub fn failed(inquiry: &Inquiry, pod: &Pod, name: &str, is_server_failure: bool) -> Problem {
    let rule = Rule::of(inquiry, name);
    let ruled_out = matches!(rule, Rule::None).then_some(RuledOut::CustomDns);
    rule.problem(name, is_server_failure).unwrap_or_else(|| {
        let problem = match is_server_failure {
            true => NameServersFail(pod.node(), ruled_out.is_some())
                .of(pod)
                .shared(pod.node())
                .involving(pod.node()),
            false => UnknownName(name.into())
                .of(pod)
                .shared(format!("{} {name}", pod.namespace)),
        };
        problem.ruling_out(ruled_out)
    })
}
