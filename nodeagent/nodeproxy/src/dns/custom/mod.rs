//! The rules of the ConfigMap `coredns-custom`, applied to a query.

pub mod follow;

use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{RData, RecordType};
use keelson_corefile::{Rules, Source, Upstreams};

use super::cluster::alias::Alias;
use super::cluster::index::Index;
use super::cluster::meaning::reversed;
use super::cluster::zone::{Found, MAX_ALIASES, Zone};
use super::records::{Records, of_addresses};
use super::request::Request;
use super::response::Response;
use crate::domain;

/// The rewrites and ExternalName Services that lead from the name in a query to the one that has
/// the records.
#[derive(Default)]
pub struct Aliases(Vec<Alias>);

impl Aliases {
    pub fn target<'a>(&'a self, request: &'a Request) -> &'a Request {
        self.0.last().map_or(request, |alias| &alias.target)
    }

    /// Makes the response to the request from the target's, which is `age` seconds old. Returns
    /// `None` if there are no aliases.
    pub fn join(mut self, request: &Request, response: &Response, age: u32) -> Option<Response> {
        let last = self.0.pop()?;
        let joined = last.join(self.target(request), response, age);
        self.join(request, &joined, 0).or(Some(joined))
    }
}

pub enum Outcome {
    Response(Arc<Response>),
    /// These servers have to be asked, or else the node's resolvers.
    Forward(Option<Arc<Upstreams>>),
}

/// Resolves a query as far as this node can alone. The outcome is about the target of the aliases.
pub fn resolve(rules: &Rules, zone: &Zone, index: &Index, request: &Request) -> (Aliases, Outcome) {
    let mut aliases = Aliases::default();
    while aliases.0.len() < MAX_ALIASES {
        let (rewritten, source) = route(rules, zone, index, aliases.target(request));
        aliases.0.extend(rewritten.map(|target| Alias {
            steps: Vec::new(),
            target,
        }));
        let target = aliases.target(request);
        let found = of_hosts(&source, target).map_or_else(
            || zone.respond(index, target),
            |own| Found::Response(own.into()),
        );
        let outcome = match (found, source) {
            (Found::Response(response), _) => Outcome::Response(response),
            (Found::Outside, Source::Missing) => {
                Outcome::Response(Response::empty(ResponseCode::NXDomain).into())
            }
            (Found::Outside, Source::Servers(servers)) => Outcome::Forward(Some(servers.clone())),
            (Found::Outside, _) => Outcome::Forward(None),
            (Found::Alias(alias), _) => {
                aliases.0.push(*alias);
                continue;
            }
        };
        return (aliases, outcome);
    }
    (
        Aliases::default(),
        Outcome::Response(Response::empty(ResponseCode::ServFail).into()),
    )
}

/// Returns the query after its rewrites, if it has any, and where its response comes from.
fn route<'a>(
    rules: &'a Rules,
    zone: &Zone,
    index: &Index,
    request: &Request,
) -> (Option<Request>, Source<'a>) {
    if rules.is_empty() {
        return (None, Source::Default);
    }
    let reverse = if request.kind() == RecordType::PTR {
        reversed(request)
    } else {
        None
    };
    let route = rules.route(&request.name().to_ascii(), reverse);
    let exists_in_cluster = || match zone.respond(index, request) {
        Found::Response(response) => response.code == ResponseCode::NoError,
        Found::Alias(_) => true,
        Found::Outside => false,
    };
    // A pattern that matches too much must not take the Services' names away.
    if route.is_by_pattern && exists_in_cluster() {
        return (None, Source::Default);
    }
    (
        route
            .rewritten
            .as_deref()
            .and_then(domain::parse)
            .map(|name| request.about(name)),
        route.source,
    )
}

fn of_hosts(source: &Source<'_>, request: &Request) -> Option<Response> {
    match *source {
        Source::Addresses { addresses, ttl } => {
            let wanted = addresses
                .iter()
                .copied()
                .filter(|ip| RData::from(*ip).record_type() == request.kind());
            Some(of_addresses(request, &Vec::from_iter(wanted), ttl))
        }
        Source::Names { names, ttl } => {
            let names = names.iter().filter_map(|name| domain::parse(name));
            Some(
                Records::answers_to(request, ttl, names.map(|name| RData::PTR(PTR(name))))
                    .encode(request),
            )
        }
        Source::Default | Source::Missing | Source::Servers(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use simple_dns::Packet;

    use super::super::cluster::facts::ServiceFacts;
    use super::super::response::MAX_PACKET;
    use super::super::tests::{data, packet};
    use super::*;

    fn lookup(main_block: &str, name: &str, kind: RecordType) -> String {
        let (rules, _) = keelson_corefile::read(
            &[("a.override".to_owned(), main_block.to_owned())].into(),
            &[],
        );
        let mut index = Index::default();
        index.is_complete = true;
        for (name, spec) in [
            (
                "web",
                json!({ "clusterIPs": ["10.96.1.1"], "ports": [{ "port": 80 }] }),
            ),
            (
                "out",
                json!({ "type": "ExternalName", "externalName": "nas.test" }),
            ),
        ] {
            let service =
                serde_json::from_value(json!({ "metadata": {}, "spec": spec })).expect("a Service");
            index.set_service("a", name, ServiceFacts::of(&service));
        }
        let zone = Zone::new("k", Vec::new(), 1).expect("a zone");
        let request = Request::read(&packet(name, kind, None)).expect("a query");
        let response = match resolve(&rules, &zone, &index, &request) {
            (aliases, Outcome::Response(response)) => aliases
                .join(&request, &response, 0)
                .map_or(response, Arc::new),
            (aliases, Outcome::Forward(servers)) => {
                return format!(
                    "{} {:?}",
                    aliases.target(&request).name(),
                    servers.map(|it| it.addresses[0])
                );
            }
        };
        let mut out = Vec::new();
        response
            .write(&request, MAX_PACKET, 0, 0, &mut out)
            .expect("written");
        let packet = Packet::parse(&out).expect("readable");
        let records = String::from_iter(
            packet
                .answers
                .iter()
                .map(|it| format!(", {} {}", it.name, data(it))),
        );
        format!("{:?}{records}", packet.rcode())
    }

    #[test]
    fn rules_apply_to_queries_and_to_external_names_but_spare_the_services() {
        const HOSTS: &str = "hosts { 192.0.2.7 nas.test }\nrewrite name x.test out.a.svc.k";
        const WEB: &str = "NoError, web.a.svc.k 10.96.1.1";
        for (rules, name, expected) in [
            (HOSTS, "NAS.test", "NoError, NAS.test 192.0.2.7"),
            (
                HOSTS,
                "x.test",
                "NoError, x.test CNAME nas.test., nas.test 192.0.2.7",
            ),
            (HOSTS, "other.test", "other.test. None"),
            (
                "rewrite name git.test web.a.svc.k",
                "Git.test",
                "NoError, Git.test 10.96.1.1",
            ),
            (
                "rewrite name git.test gone.a.svc.k",
                "git.test",
                "NameError",
            ),
            (
                "rewrite name suffix b.svc.k a.svc.k",
                "web.b.svc.k",
                "NoError, web.b.svc.k 10.96.1.1",
            ),
            (
                "rewrite name nas.test out.a.svc.k",
                "nas.test",
                "ServerFailure",
            ),
            (
                "rewrite name a.test b.test\nrewrite name b.test a.test",
                "a.test",
                "b.test. None",
            ),
            (
                "forward test 192.0.2.1",
                "out.a.svc.k",
                "nas.test. Some(192.0.2.1:53)",
            ),
            ("forward k 192.0.2.1", "web.a.svc.k", WEB),
            ("rewrite name regex .* x.test", "web.a.svc.k", WEB),
            ("hosts file k { 192.0.2.7 nas.k }", "web.a.svc.k", WEB),
        ] {
            assert_eq!(lookup(rules, name, RecordType::A), expected, "{rules}");
        }
        assert_eq!(lookup(HOSTS, "nas.test", RecordType::AAAA), "NoError");
        assert!(
            lookup(HOSTS, "7.2.0.192.in-addr.arpa", RecordType::PTR).ends_with("arpa nas.test.")
        );
    }
}
