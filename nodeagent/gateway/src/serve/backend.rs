//! A port of a Service, and the choice among its endpoints.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use keelson_routing::backend_tls::Validation;
use keelson_routing::rule::Protocol;
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use super::pool::Pool;
pub use super::pool::{Transport, Way};
use super::slots::Slots;

/// Requests that wait for the headers of their responses. This bounds what a backend that hangs can
/// hold.
const MAX_WAITING: usize = 2048;
/// How long an endpoint that could not be reached is tried only if there is no other.
const AVOIDED: Duration = Duration::from_secs(5);
pub const MISSING: &str = "the route has no valid backend";

pub struct Backend {
    pub(super) waiting: Arc<Slots>,
    /// Or why it can have none.
    endpoints: ArcSwap<Result<Endpoints, &'static str>>,
    /// Set once the first of those is known.
    settled: SetOnce<()>,
    turn: AtomicUsize,
}

struct Endpoints {
    transport: Transport,
    /// The endpoints, sorted by address.
    list: Vec<Arc<Endpoint>>,
}

pub struct Endpoint {
    pub address: SocketAddr,
    /// What an affinity cookie calls it: the same on all nodes, and it does not tell the address.
    pub id: Box<str>,
    pub(super) pool: Arc<Pool>,
    avoided_until: Mutex<Option<Instant>>,
}

impl Endpoint {
    /// Notes that it could not be reached, and returns its address.
    pub fn avoid(&self) -> SocketAddr {
        *self.avoided_until.lock() = Some(Instant::now() + AVOIDED);
        self.address
    }

    fn is_avoided(&self) -> bool {
        self.avoided_until
            .lock()
            .is_some_and(|until| Instant::now() < until)
    }
}

impl Default for Backend {
    fn default() -> Backend {
        Backend {
            waiting: Slots::new(MAX_WAITING),
            endpoints: ArcSwap::from_pointee(Err("the backend's addresses are not known yet")),
            settled: SetOnce::new(),
            turn: AtomicUsize::new(0),
        }
    }
}

impl Backend {
    /// That of a sign-on at the request's own host: at the own address of a class, or else at the
    /// nodes' addresses.
    pub fn to_itself(address: Option<IpAddr>) -> Backend {
        let (backend, protocol) = (
            Backend::default(),
            Protocol {
                http2: false,
                tls: true,
            },
        );
        let destination = SocketAddr::new(address.unwrap_or([0, 0, 0, 0].into()), 443);
        backend.set_by(
            Transport::new(protocol, Way::OwnHost, None),
            [destination],
            "",
        );
        backend
    }

    #[cfg(test)]
    pub fn set(
        &self,
        protocol: Protocol,
        addresses: impl IntoIterator<Item = SocketAddr>,
        service_uid: &str,
    ) {
        self.set_by(
            Transport::new(protocol, Way::Endpoint, None),
            addresses,
            service_uid,
        );
    }

    /// No new request goes to an endpoint that is not among these. Its connections close when their
    /// requests have ended.
    pub fn set_by(
        &self,
        transport: Transport,
        addresses: impl IntoIterator<Item = SocketAddr>,
        service_uid: &str,
    ) {
        let before = self.endpoints.load_full();
        let before = before
            .as_ref()
            .as_ref()
            .ok()
            .filter(|before| before.transport == transport);
        let known = before.map_or(&[][..], |before| &before.list);
        let endpoint = |address| match known.binary_search_by_key(&address, |known| known.address) {
            Ok(index) => known[index].clone(),
            Err(_) => {
                let id = hex::encode(
                    &digest(&SHA256, format!("{service_uid} {address}").as_bytes()).as_ref()[..12],
                );
                let pool = Arc::new(Pool::new(address, transport.clone()));
                Arc::new(Endpoint {
                    address,
                    id: id.into(),
                    pool,
                    avoided_until: Mutex::new(None),
                })
            }
        };
        let mut list: Vec<Arc<Endpoint>> = addresses.into_iter().map(endpoint).collect();
        list.sort_by_key(|endpoint| endpoint.address);
        list.dedup_by_key(|endpoint| endpoint.address);
        self.endpoints
            .store(Arc::new(Ok(Endpoints { transport, list })));
        let _ = self.settled.set(());
    }

    pub fn refuse(&self, why: &'static str) {
        self.endpoints.store(Arc::new(Err(why)));
        let _ = self.settled.set(());
    }

    pub fn is_settled(&self) -> bool {
        self.settled.initialized()
    }

    pub fn is_named(&self) -> bool {
        self.endpoints
            .load()
            .iter()
            .any(|endpoints| matches!(endpoints.transport.way, Way::Named(_)))
    }

    pub fn validation(&self) -> Option<Arc<Validation>> {
        self.endpoints
            .load()
            .iter()
            .find_map(|endpoints| endpoints.transport.validation.clone())
    }

    pub fn has_address(&self, address: SocketAddr) -> bool {
        self.endpoints.load().iter().any(|it| {
            it.list
                .binary_search_by_key(&address, |known| known.address)
                .is_ok()
        })
    }

    /// Later requests take new connections.
    pub fn reconnect(&self) {
        self.endpoints
            .load()
            .iter()
            .flat_map(|endpoints| &endpoints.list)
            .for_each(|endpoint| endpoint.pool.retire());
    }

    /// Its protocol, and whether a request to it could come back to a gateway. It waits so long for
    /// a name's first lookup.
    pub async fn open(&self, longest: Duration) -> Result<(Protocol, bool), &'static str> {
        if !self.is_settled() {
            let _ = Box::pin(timeout(longest, self.settled.wait())).await;
        }
        match &**self.endpoints.load() {
            Ok(Endpoints { transport, .. }) => {
                Ok((transport.protocol, transport.way != Way::Endpoint))
            }
            Err(why) => Err(why),
        }
    }

    /// Whether it has any endpoint, and one of the `wanted` ids.
    pub fn has(&self, wanted: &[&str]) -> (bool, bool) {
        let endpoints = self.endpoints.load();
        let mut list = endpoints
            .iter()
            .flat_map(|endpoints| &endpoints.list)
            .peekable();
        (
            list.peek().is_some(),
            !wanted.is_empty() && list.any(|endpoint| wanted.contains(&&*endpoint.id)),
        )
    }

    /// The first endpoint that is among the `wanted` ids, or else the next in turn; none of those
    /// that have `failed`.
    pub fn pick(&self, failed: &[SocketAddr], wanted: &[&str]) -> Option<Arc<Endpoint>> {
        let endpoints = self.endpoints.load();
        let list = &endpoints.iter().next()?.list;
        let (before, after) =
            list.split_at(self.turn.fetch_add(1, Relaxed).checked_rem(list.len())?);
        let mut left = after
            .iter()
            .chain(before)
            .filter(|endpoint| !failed.contains(&endpoint.address));
        let mut well = left.clone().filter(|endpoint| !endpoint.is_avoided());
        let sticky = wanted
            .iter()
            .find_map(|wanted| well.clone().find(|endpoint| *endpoint.id == **wanted));
        sticky
            .or_else(|| well.next())
            .or_else(|| left.next())
            .cloned()
    }
}
