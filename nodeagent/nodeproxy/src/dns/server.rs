//! From a packet to its reply, whichever way it came.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use keelson_corefile::{Rules, Upstreams};
use keelson_process::metrics::Metrics;
use parking_lot::RwLock;
use prometheus_client::metrics::counter::Counter;

use super::cluster::index::Index;
use super::cluster::zone::Zone;
use super::custom::{self, Aliases, Outcome};
use super::failures::Failures;
use super::metrics::{self, Query};
use super::others::Others;
use super::request::{Request, Unreadable};
use super::response::{self, MAX_PACKET, Response};

pub struct Server {
    zone: Zone,
    pub index: RwLock<Index>,
    pub rules: RwLock<Rules>,
    others: Arc<Others>,
    failures: Arc<Failures>,
    /// Whose turn it is to be the first of several addresses.
    turn: AtomicUsize,
    counts: Counts,
}

struct Counts {
    cluster: Counter,
    kept: Counter,
    asked: Counter,
    refused: Counter,
}

/// How a client speaks to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Datagram,
    Stream,
}

/// What is to be done about a packet.
pub enum Step {
    Nothing,
    /// Send what was written.
    Send,
    /// [`Server::ask`] others.
    Ask(Box<Open>),
}

/// A query that is forwarded to other servers.
pub struct Open {
    request: Request,
    transport: Transport,
    aliases: Aliases,
    servers: Option<Arc<Upstreams>>,
    query: Query,
}

impl Server {
    pub fn new(
        zone: Zone,
        index: Index,
        others: Arc<Others>,
        failures: Arc<Failures>,
        metrics: &Metrics,
    ) -> Server {
        let count = |name, help| metrics.register(name, help, Counter::default());
        let counts = Counts {
            cluster: count(
                "dns_cluster_answers",
                "DNS queries for names in the cluster domain",
            ),
            kept: count(
                "dns_kept_answers",
                "DNS queries for external names that were served from the cache",
            ),
            asked: count(
                "dns_asked_answers",
                "DNS queries that were forwarded to upstream name servers",
            ),
            refused: count(
                "dns_invalid_packets",
                "DNS packets that hold no valid query",
            ),
        };
        let (index, rules) = (RwLock::new(index), RwLock::default());
        Server {
            zone,
            index,
            rules,
            others,
            failures,
            turn: AtomicUsize::new(0),
            counts,
        }
    }

    /// Responds to a packet into `out` if that takes nobody else.
    pub fn respond(
        &self,
        packet: &[u8],
        client: IpAddr,
        transport: Transport,
        out: &mut Vec<u8>,
    ) -> Step {
        let request = match Request::read(packet) {
            Ok(request) => request,
            Err(rejection) => {
                self.counts.refused.inc();
                let Unreadable::Code(code) = rejection else {
                    return Step::Nothing;
                };
                return Step::after(response::refuse(packet, code, out));
            }
        };
        let query = Query::begin(
            &request,
            if transport == Transport::Stream {
                "tcp"
            } else {
                "udp"
            },
            packet.len(),
        );
        let is_transfer = matches!(request.kind(), RecordType::AXFR | RecordType::IXFR);
        if is_transfer || request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            self.counts.refused.inc();
            let code = if is_transfer {
                ResponseCode::Refused
            } else {
                ResponseCode::BADVERS
            };
            let written =
                Response::empty(code).write(&request, transport.limit(&request), 0, 0, out);
            query.end(code, out.len());
            return Step::after(written);
        }
        let (aliases, outcome) =
            custom::resolve(&self.rules.read(), &self.zone, &self.index.read(), &request);
        let (response, age) = match outcome {
            Outcome::Response(response) => {
                self.counts.cluster.inc();
                (response, Duration::ZERO)
            }
            Outcome::Forward(servers) => match self
                .others
                .known(aliases.target(&request), servers.as_deref())
            {
                Some(known) => {
                    self.counts.kept.inc();
                    metrics::cache_was_asked(Some(known.0.has_records()));
                    known
                }
                None => {
                    metrics::cache_was_asked(None);
                    return Step::Ask(Box::new(Open {
                        request,
                        transport,
                        aliases,
                        servers,
                        query,
                    }));
                }
            },
        };
        let joined = aliases.join(&request, &response, seconds(age));
        let (response, age) = joined
            .as_ref()
            .map_or((&*response, age), |joined| (joined, Duration::ZERO));
        self.failures.note(client, &request, response.code);
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let written = response.write(&request, transport.limit(&request), seconds(age), turn, out);
        query.end(response.code, out.len());
        Step::after(written)
    }

    /// Asks others for a client. `send` gets the packet of the reply, on some other thread or at
    /// once.
    pub fn ask(&self, open: Open, client: IpAddr, send: impl FnOnce(&[u8]) + Send + 'static) {
        self.counts.asked.inc();
        let Open {
            request,
            transport,
            aliases,
            servers,
            query,
        } = open;
        let target = aliases.target(&request).clone();
        let failures = self.failures.clone();
        let reply = move |response: &Response, age| {
            failures.note(client, &request, response.code);
            let (limit, age) = (transport.limit(&request), seconds(age));
            let mut out = Vec::new();
            let written = match aliases.join(&request, response, age) {
                Some(joined) => joined.write(&request, limit, 0, 0, &mut out),
                None => response.write(&request, limit, age, 0, &mut out),
            };
            query.end(response.code, out.len());
            if let Step::Send = Step::after(written) {
                send(&out);
            }
        };
        self.others.ask(&target, servers, client, Box::new(reply));
    }
}

impl Step {
    fn after(written: Result<(), hickory_proto::ProtoError>) -> Step {
        let Err(error) = written else {
            return Step::Send;
        };
        tracing::debug!(%error, "a DNS response cannot be encoded");
        Step::Nothing
    }
}

impl Transport {
    fn limit(self, request: &Request) -> usize {
        match self {
            Transport::Datagram => request.datagram(),
            Transport::Stream => MAX_PACKET,
        }
    }
}

fn seconds(age: Duration) -> u32 {
    u32::try_from(age.as_secs()).unwrap_or(u32::MAX)
}
