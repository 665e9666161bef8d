//! Responses about the cluster's own names: a pure function of the index and the query.
//!
//! Where the Kubernetes DNS specification is silent, responses are as CoreDNS gives them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;

use super::super::records::{Records, of_addresses};
use super::super::request::Request;
use super::super::response::Response;
use super::TTL;
use super::alias::Alias;
use super::index::{Index, Instance, Part as Wanted, Service};
use super::meaning::{Meaning, meaning, reversed};
use crate::domain;

const VERSION_TTL: u32 = 28800;
const VERSION: &str = "1.1.0";
/// Seconds after which others who copied the domain would refresh it, try again and give up. Nobody
/// copies it.
const REFRESH: i32 = 7200;
const RETRY: i32 = 1800;
const EXPIRE: i32 = 86400;
/// Names that lead to one another, at most.
pub const MAX_ALIASES: usize = 8;
/// More SRV records than the longest packet has room for.
const MAX_PORTS: usize = 4096;

pub struct Zone {
    domain: Name,
    /// The name of the server.
    server: Name,
    servers: Vec<IpAddr>,
    /// The SOA.
    authority: Record,
}

pub enum Found {
    Response(Arc<Response>),
    /// The name is not the cluster's.
    Outside,
    /// The name stands for one that is not the cluster's.
    Alias(Box<Alias>),
}

impl Zone {
    /// `servers` are the addresses at which it is served. None if there cannot be such a domain.
    pub fn new(domain: &str, servers: Vec<IpAddr>, serial: u32) -> Option<Zone> {
        let domain = domain::parse(domain)?;
        let below = |name| {
            Name::from_ascii(name)
                .and_then(|name| name.append_domain(&domain))
                .ok()
        };
        let server = below("ns.dns")?;
        let soa = SOA::new(
            server.clone(),
            below("hostmaster")?,
            serial,
            REFRESH,
            RETRY,
            EXPIRE,
            TTL,
        );
        let authority = Record::from_rdata(domain.clone(), TTL, RData::SOA(soa));
        Some(Zone {
            domain,
            server,
            servers,
            authority,
        })
    }

    pub fn respond(&self, index: &Index, request: &Request) -> Found {
        let Some(labels) = request.labels_before(&self.domain) else {
            return self
                .reverse(index, request)
                .map_or(Found::Outside, |response| Found::Response(response.into()));
        };
        let meaning = meaning(request, labels);
        let service = match meaning {
            Meaning::Service(key) => index.service(key),
            _ => None,
        };
        let Some(service) = service else {
            return Found::Response(self.of_meaning(index, request, meaning).into());
        };
        if let Some(name) = service.external() {
            return self.external(index, request, name);
        }
        let kept = match request.kind() {
            RecordType::A => Some(&service.ipv4),
            RecordType::AAAA => Some(&service.ipv6),
            _ => None,
        };
        if let Some(kept) = kept.and_then(|kept| kept.get()) {
            return Found::Response(kept.clone());
        }
        let response = Arc::new(self.of_service(index, request, service, Wanted::default()));
        if let Some(kept) = kept.filter(|_| index.is_complete) {
            let _ = kept.set(response.clone());
        }
        Found::Response(response)
    }

    fn of_meaning(&self, index: &Index, request: &Request, meaning: Meaning<'_>) -> Response {
        let nothing = || self.negative(request, ResponseCode::NoError);
        let part = |service: &[u8], wanted| match index.service(service) {
            Some(service) => self.of_service(index, request, service, wanted),
            None => self.unknown(index, request),
        };
        match meaning {
            Meaning::Domain => self.apex(request).unwrap_or_else(nothing),
            Meaning::Branch => nothing(),
            Meaning::Version if request.kind() == RecordType::TXT => Records::answers_to(
                request,
                VERSION_TTL,
                TXT::try_from(VERSION.to_owned()).map(RData::TXT),
            )
            .encode(request),
            Meaning::Version => nothing(),
            Meaning::Server => self.addresses(request, &self.servers),
            Meaning::Namespace(name) if index.has_namespace(name) => nothing(),
            Meaning::Pod {
                address: Some(address),
                namespace,
            } if index.has_namespace(namespace) => self.addresses(request, &[address]),
            Meaning::Service(service) => part(service, Wanted::default()),
            Meaning::Endpoint { label, service } => part(
                service,
                Wanted {
                    label: Some(label),
                    port: None,
                },
            ),
            Meaning::Port {
                name,
                protocol,
                service,
            } => part(
                service,
                Wanted {
                    label: None,
                    port: Some((name, protocol)),
                },
            ),
            Meaning::Namespace(_) | Meaning::Pod { .. } | Meaning::Nothing => {
                self.unknown(index, request)
            }
        }
    }

    fn of_service(
        &self,
        index: &Index,
        request: &Request,
        service: &Service,
        wanted: Wanted<'_>,
    ) -> Response {
        let instances = service.instances(wanted);
        if instances.is_empty() {
            return self.unknown(index, request);
        }
        if request.kind() == RecordType::SRV {
            return self.ports(request, &instances);
        }
        let addresses: BTreeSet<IpAddr> =
            instances.iter().map(|instance| instance.address).collect();
        self.addresses(request, &addresses.into_iter().collect::<Vec<_>>())
    }

    fn ports(&self, request: &Request, instances: &[Instance<'_>]) -> Response {
        // Name, namespace and `svc`: before them may stand an endpoint, or port and protocol.
        const SERVICE: usize = 3;
        let service = request.name().trim_to(self.domain.iter().len() + SERVICE);
        let weight = u16::try_from(100 / instances.len())
            .unwrap_or_default()
            .max(1);
        let mut ports = Vec::new();
        let (mut known_ports, mut known_addresses) = (BTreeSet::new(), BTreeSet::new());
        for instance in instances.iter().take(MAX_PORTS) {
            let Some(port) = instance.port.filter(|port| *port > 0) else {
                continue;
            };
            if known_ports.insert((instance.label, port)) {
                ports.extend(
                    name_of(instance.label, &service)
                        .map(|name| RData::SRV(SRV::new(0, weight, port, name))),
                );
            }
            known_addresses.insert((instance.label, instance.address));
        }
        if ports.is_empty() {
            return self.negative(request, ResponseCode::NoError);
        }
        let mut records = Records::answers_to(request, TTL, ports);
        for (label, address) in known_addresses {
            records.additionals.extend(
                name_of(label, &service).map(|name| Record::from_rdata(name, TTL, address.into())),
            );
        }
        records.encode(request)
    }

    /// Responds with the addresses of the IP family that the query asks for.
    fn addresses(&self, request: &Request, all: &[IpAddr]) -> Response {
        let wanted: Vec<IpAddr> = match request.kind() {
            RecordType::A => all
                .iter()
                .filter(|address| address.is_ipv4())
                .copied()
                .collect(),
            RecordType::AAAA => all
                .iter()
                .filter(|address| address.is_ipv6())
                .copied()
                .collect(),
            _ => Vec::new(),
        };
        match wanted.is_empty() {
            true => self.negative(request, ResponseCode::NoError),
            false => of_addresses(request, &wanted, TTL),
        }
    }

    fn apex(&self, request: &Request) -> Option<Response> {
        let address =
            |address: &IpAddr| Record::from_rdata(self.server.clone(), TTL, (*address).into());
        let records = match request.kind() {
            RecordType::SOA => Records::answers_to(request, TTL, [self.authority.data.clone()]),
            RecordType::NS => Records {
                additionals: self.servers.iter().map(address).collect(),
                ..Records::answers_to(request, TTL, [RData::NS(NS(self.server.clone()))])
            },
            _ => return None,
        };
        Some(records.encode(request))
    }

    /// There is no such name; or nobody can tell yet.
    fn unknown(&self, index: &Index, request: &Request) -> Response {
        match index.is_complete {
            true => self.negative(request, ResponseCode::NXDomain),
            false => Response::empty(ResponseCode::ServFail),
        }
    }

    fn negative(&self, request: &Request, code: ResponseCode) -> Response {
        let records = Records {
            authorities: vec![self.authority.clone()],
            ..Records::default()
        };
        Response {
            code,
            ..records.encode(request)
        }
    }

    /// The names of an address; None if it is not the cluster's.
    fn reverse(&self, index: &Index, request: &Request) -> Option<Response> {
        if request.kind() != RecordType::PTR {
            return None;
        }
        let address = reversed(request)?;
        let name = |label: Option<&str>, service: &[u8]| {
            let service = Name::from_bytes(&[service, b"\x03svc\0"].concat()).ok()?;
            name_of(label, &service.append_domain(&self.domain).ok()?)
        };
        let names: BTreeSet<Name> = match index.service_at(address) {
            Some(service) => name(None, service).into_iter().collect(),
            None => index
                .endpoints_at(address)
                .into_iter()
                .filter_map(|(label, service)| name(Some(label), service))
                .collect(),
        };
        let records = Records::answers_to(
            request,
            TTL,
            names.into_iter().map(|name| RData::PTR(PTR(name))),
        );
        (!records.answers.is_empty()).then(|| records.encode(request))
    }

    /// A Service that is another name for `external`: follows it as far as the cluster knows.
    fn external(&self, index: &Index, request: &Request, external: &str) -> Found {
        let failure = || Found::Response(Response::empty(ResponseCode::ServFail).into());
        if external.parse::<IpAddr>().is_ok() {
            // It looks like an address and is meant as a name, which nobody has.
            return Found::Response(self.negative(request, ResponseCode::NXDomain).into());
        }
        let mut alias = Alias {
            steps: Vec::new(),
            target: request.clone(),
        };
        let mut external = external;
        while alias.steps.len() < MAX_ALIASES {
            let Some(name) = domain::parse(external) else {
                return failure();
            };
            alias.steps.push(Record::from_rdata(
                alias.target.name(),
                TTL,
                RData::CNAME(CNAME(name.clone())),
            ));
            alias.target = request.about(name);
            if request.kind() == RecordType::CNAME {
                return Found::Response(alias.alone(request).into());
            }
            let Some(labels) = alias.target.labels_before(&self.domain) else {
                return Found::Alias(Box::new(alias));
            };
            let next = match meaning(&alias.target, labels) {
                Meaning::Service(key) => index.service(key).and_then(Service::external),
                _ => None,
            };
            match next {
                Some(next) => external = next,
                None => {
                    let Found::Response(response) = self.respond(index, &alias.target) else {
                        return failure();
                    };
                    return Found::Response(alias.join(request, &response, 0).into());
                }
            }
        }
        failure()
    }
}

/// An endpoint has a name of its own below its Service's; none if that would be too long.
fn name_of(endpoint: Option<&str>, service: &Name) -> Option<Name> {
    match endpoint {
        Some(label) => service.prepend_label(label.as_bytes()).ok(),
        None => Some(service.clone()),
    }
}
