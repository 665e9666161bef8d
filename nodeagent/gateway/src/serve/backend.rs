//! A port of a Service, and the choice among its endpoints.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use aws_lc_rs::digest::{SHA256, digest};
use keelson_routing::rule::{Protocol, Target};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::pool::Pool;
use super::slots::Slots;

/// Requests that wait for the headers of their responses. This bounds what a backend that hangs can hold.
const MOST_WAITING: usize = 2048;
/// How long an endpoint that could not be reached is tried only if there is no other.
const AVOIDED: Duration = Duration::from_secs(5);

pub struct Backend {
    pub target: Target,
    pub(super) waiting: Arc<Slots>,
    /// None if the Service or its port does not exist.
    endpoints: ArcSwapOption<Endpoints>,
    turn: AtomicUsize,
}

struct Endpoints {
    protocol: Protocol,
    /// In the order of their addresses.
    list: Vec<Arc<Endpoint>>,
}

pub struct Endpoint {
    pub address: SocketAddr,
    /// The value of an affinity cookie: the same on all nodes, and it does not tell the address.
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
        self.avoided_until.lock().is_some_and(|until| Instant::now() < until)
    }
}

impl Backend {
    pub fn new(target: Target) -> Backend {
        Backend {
            target,
            waiting: Slots::new(MOST_WAITING),
            endpoints: ArcSwapOption::empty(),
            turn: AtomicUsize::new(0),
        }
    }

    /// No new request goes to an endpoint that is not among these. Its connections close when their requests have ended.
    pub fn set(&self, protocol: Protocol, addresses: impl IntoIterator<Item = SocketAddr>, service_uid: &str) {
        let before = self.endpoints.load_full().filter(|before| before.protocol == protocol);
        let known = before.as_ref().map_or(&[][..], |before| &before.list);
        let endpoint = |address| match known.binary_search_by_key(&address, |known| known.address) {
            Ok(index) => known[index].clone(),
            Err(_) => {
                let id = hex::encode(&digest(&SHA256, format!("{service_uid} {address}").as_bytes()).as_ref()[..12]);
                let pool = Arc::new(Pool::new(address, protocol));
                Arc::new(Endpoint { address, id: id.into(), pool, avoided_until: Mutex::new(None) })
            }
        };
        let mut list: Vec<Arc<Endpoint>> = addresses.into_iter().map(endpoint).collect();
        list.sort_by_key(|endpoint| endpoint.address);
        list.dedup_by_key(|endpoint| endpoint.address);
        self.endpoints.store(Some(Arc::new(Endpoints { protocol, list })));
    }

    pub fn set_missing(&self) {
        self.endpoints.store(None);
    }

    /// Later requests take new connections.
    pub fn reconnect(&self) {
        self.endpoints.load().iter().flat_map(|endpoints| &endpoints.list).for_each(|endpoint| endpoint.pool.retire());
    }

    /// None if the Service or its port does not exist.
    pub fn protocol(&self) -> Option<Protocol> {
        self.endpoints.load().as_ref().map(|endpoints| endpoints.protocol)
    }

    /// The endpoint with the `wanted` id, or else the next in turn; none of those that have `failed`.
    pub fn pick(&self, failed: &[SocketAddr], wanted: Option<&str>) -> Option<Arc<Endpoint>> {
        let endpoints = self.endpoints.load();
        let list = &endpoints.as_ref()?.list;
        let (before, after) = list.split_at(self.turn.fetch_add(1, Relaxed).checked_rem(list.len())?);
        let mut left = after.iter().chain(before).filter(|endpoint| !failed.contains(&endpoint.address));
        let mut well = left.clone().filter(|endpoint| !endpoint.is_avoided());
        let sticky = wanted.and_then(|wanted| well.clone().find(|endpoint| *endpoint.id == *wanted));
        sticky.or_else(|| well.next()).or_else(|| left.next()).cloned()
    }
}
