//! Answers about the cluster's own names: a pure function of the index and the question.
//!
//! Where the Kubernetes DNS specification is silent, answers are as CoreDNS gives them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;

use super::super::answer::Answer;
use super::super::domain;
use super::super::question::Question;
use super::super::records::{Records, of_addresses};
use super::TTL;
use super::alias::Alias;
use super::index::{Index, Instance, Part as Wanted, Service};
use super::meaning::{Meaning, meaning, reversed};

const VERSION_TTL: u32 = 28800;
const VERSION: &str = "1.1.0";
/// Seconds after which others who copied the domain would look again, try again and give up. Nobody copies it.
const REFRESH: i32 = 7200;
const RETRY: i32 = 1800;
const EXPIRE: i32 = 86400;
/// Names that lead to one another, at most.
const MAX_ALIASES: usize = 8;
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
    Answer(Arc<Answer>),
    /// The name is not the cluster's.
    Outside,
    /// The name stands for one that is not the cluster's.
    Alias(Box<Alias>),
}

impl Zone {
    /// `servers` are the addresses at which it is served. None if there cannot be such a domain.
    pub fn new(domain: &str, servers: Vec<IpAddr>, serial: u32) -> Option<Zone> {
        let domain = domain::parse(domain)?;
        let below = |name| Name::from_ascii(name).and_then(|name| name.append_domain(&domain)).ok();
        let server = below("ns.dns")?;
        let soa = SOA::new(server.clone(), below("hostmaster")?, serial, REFRESH, RETRY, EXPIRE, TTL);
        let authority = Record::from_rdata(domain.clone(), TTL, RData::SOA(soa));
        Some(Zone { domain, server, servers, authority })
    }

    pub fn answer(&self, index: &Index, question: &Question) -> Found {
        let Some(labels) = question.labels_before(&self.domain) else {
            return self.reverse(index, question).map_or(Found::Outside, |answer| Found::Answer(answer.into()));
        };
        let meaning = meaning(question, labels);
        let service = match meaning {
            Meaning::Service(key) => index.service(key),
            _ => None,
        };
        let Some(service) = service else {
            return Found::Answer(self.of_meaning(index, question, meaning).into());
        };
        if let Some(name) = service.external() {
            return self.external(index, question, name);
        }
        let kept = match question.kind() {
            RecordType::A => Some(&service.ipv4),
            RecordType::AAAA => Some(&service.ipv6),
            _ => None,
        };
        if let Some(kept) = kept.and_then(|kept| kept.get()) {
            return Found::Answer(kept.clone());
        }
        let answer = Arc::new(self.of_service(index, question, service, Wanted::default()));
        if let Some(kept) = kept.filter(|_| index.is_complete) {
            let _ = kept.set(answer.clone());
        }
        Found::Answer(answer)
    }

    fn of_meaning(&self, index: &Index, question: &Question, meaning: Meaning<'_>) -> Answer {
        let nothing = || self.negative(question, ResponseCode::NoError);
        let part = |service: &[u8], wanted| match index.service(service) {
            Some(service) => self.of_service(index, question, service, wanted),
            None => self.unknown(index, question),
        };
        match meaning {
            Meaning::Domain => self.apex(question).unwrap_or_else(nothing),
            Meaning::Branch => nothing(),
            Meaning::Version if question.kind() == RecordType::TXT => {
                Records::answering(question, VERSION_TTL, TXT::try_from(VERSION.to_owned()).map(RData::TXT))
                    .encode(question)
            }
            Meaning::Version => nothing(),
            Meaning::Server => self.addresses(question, &self.servers),
            Meaning::Namespace(name) if index.has_namespace(name) => nothing(),
            Meaning::Pod { address: Some(address), namespace } if index.has_namespace(namespace) => {
                self.addresses(question, &[address])
            }
            Meaning::Service(service) => part(service, Wanted::default()),
            Meaning::Endpoint { label, service } => part(service, Wanted { label: Some(label), port: None }),
            Meaning::Port { name, protocol, service } => {
                part(service, Wanted { label: None, port: Some((name, protocol)) })
            }
            Meaning::Namespace(_) | Meaning::Pod { .. } | Meaning::Nothing => self.unknown(index, question),
        }
    }

    fn of_service(&self, index: &Index, question: &Question, service: &Service, wanted: Wanted<'_>) -> Answer {
        let instances = service.instances(wanted);
        if instances.is_empty() {
            return self.unknown(index, question);
        }
        if question.kind() == RecordType::SRV {
            return self.ports(question, &instances);
        }
        let addresses: BTreeSet<IpAddr> = instances.iter().map(|instance| instance.address).collect();
        self.addresses(question, &addresses.into_iter().collect::<Vec<_>>())
    }

    fn ports(&self, question: &Question, instances: &[Instance<'_>]) -> Answer {
        // Name, namespace and `svc`: before them may stand an endpoint, or port and protocol.
        const SERVICE: usize = 3;
        let service = question.name().trim_to(self.domain.iter().len() + SERVICE);
        let weight = u16::try_from(100 / instances.len()).unwrap_or_default().max(1);
        let mut ports = Vec::new();
        let (mut known_ports, mut known_addresses) = (BTreeSet::new(), BTreeSet::new());
        for instance in instances.iter().take(MAX_PORTS) {
            let Some(port) = instance.port.filter(|port| *port > 0) else { continue };
            if known_ports.insert((instance.label, port)) {
                ports.extend(name_of(instance.label, &service).map(|name| RData::SRV(SRV::new(0, weight, port, name))));
            }
            known_addresses.insert((instance.label, instance.address));
        }
        if ports.is_empty() {
            return self.negative(question, ResponseCode::NoError);
        }
        let mut records = Records::answering(question, TTL, ports);
        for (label, address) in known_addresses {
            records
                .additionals
                .extend(name_of(label, &service).map(|name| Record::from_rdata(name, TTL, address.into())));
        }
        records.encode(question)
    }

    /// Those of the family that is asked for.
    fn addresses(&self, question: &Question, all: &[IpAddr]) -> Answer {
        let wanted: Vec<IpAddr> = match question.kind() {
            RecordType::A => all.iter().filter(|address| address.is_ipv4()).copied().collect(),
            RecordType::AAAA => all.iter().filter(|address| address.is_ipv6()).copied().collect(),
            _ => Vec::new(),
        };
        match wanted.is_empty() {
            true => self.negative(question, ResponseCode::NoError),
            false => of_addresses(question, &wanted, TTL),
        }
    }

    fn apex(&self, question: &Question) -> Option<Answer> {
        let address = |address: &IpAddr| Record::from_rdata(self.server.clone(), TTL, (*address).into());
        let records = match question.kind() {
            RecordType::SOA => Records::answering(question, TTL, [self.authority.data.clone()]),
            RecordType::NS => Records {
                additionals: self.servers.iter().map(address).collect(),
                ..Records::answering(question, TTL, [RData::NS(NS(self.server.clone()))])
            },
            _ => return None,
        };
        Some(records.encode(question))
    }

    /// There is no such name; or nobody can tell yet.
    fn unknown(&self, index: &Index, question: &Question) -> Answer {
        match index.is_complete {
            true => self.negative(question, ResponseCode::NXDomain),
            false => Answer::empty(ResponseCode::ServFail),
        }
    }

    fn negative(&self, question: &Question, code: ResponseCode) -> Answer {
        let records = Records { authorities: vec![self.authority.clone()], ..Records::default() };
        Answer { code, ..records.encode(question) }
    }

    /// The names of an address; None if it is not the cluster's.
    fn reverse(&self, index: &Index, question: &Question) -> Option<Answer> {
        if question.kind() != RecordType::PTR {
            return None;
        }
        let address = reversed(question)?;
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
        let records = Records::answering(question, TTL, names.into_iter().map(|name| RData::PTR(PTR(name))));
        (!records.answers.is_empty()).then(|| records.encode(question))
    }

    /// A Service that is another name for `external`: follows it as far as the cluster knows.
    fn external(&self, index: &Index, question: &Question, external: &str) -> Found {
        let failure = || Found::Answer(Answer::empty(ResponseCode::ServFail).into());
        if external.parse::<IpAddr>().is_ok() {
            // It looks like an address and is meant as a name, which nobody has.
            return Found::Answer(self.negative(question, ResponseCode::NXDomain).into());
        }
        let mut alias = Alias { steps: Vec::new(), target: question.clone() };
        let mut external = external;
        while alias.steps.len() < MAX_ALIASES {
            let Some(name) = domain::parse(external) else { return failure() };
            alias.steps.push(Record::from_rdata(alias.target.name(), TTL, RData::CNAME(CNAME(name.clone()))));
            alias.target = question.about(name);
            if question.kind() == RecordType::CNAME {
                return Found::Answer(alias.alone(question).into());
            }
            let Some(labels) = alias.target.labels_before(&self.domain) else { return Found::Alias(Box::new(alias)) };
            let next = match meaning(&alias.target, labels) {
                Meaning::Service(key) => index.service(key).and_then(Service::external),
                _ => None,
            };
            match next {
                Some(next) => external = next,
                None => {
                    let Found::Answer(answer) = self.answer(index, &alias.target) else { return failure() };
                    return Found::Answer(alias.join(question, &answer, 0).into());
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
