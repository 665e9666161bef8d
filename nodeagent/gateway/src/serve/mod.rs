//! The data plane. A request is served to its end with the rule and the endpoint that it began
//! with, so no change drops it.

mod access;
mod asked;
pub mod backend;
mod buffer;
mod client_auth;
mod client_certificate;
mod compress;
mod connection;
pub mod dial;
mod distinguished_name;
mod download;
mod errors;
mod failure;
mod forward;
mod headers;
mod identity;
mod limiter;
mod lingering;
pub mod listener;
mod mirror;
mod observe;
pub mod passwords;
mod peer;
mod pool;
mod proxy_protocol;
mod received;
mod replies;
mod request;
mod request_line;
pub mod routes;
mod routing;
mod sign_on;
mod slots;
mod socket;
mod tcp;
mod tee;
#[cfg(test)]
mod tests;
mod tls;
pub mod turns;
pub mod udp;
mod upload;
mod verify;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use keelson_client::ObjectKey;
use keelson_process::Shutdown;
use keelson_process::metrics::Metrics;
use keelson_routing::middleware::Authority;
use keelson_routing::rule::Weighted;
use rustls::sign::CertifiedKey;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::Options;
use buffer::Buffers;
use dial::{Dialer, Stream};
use limiter::Limiter;
use observe::Observer;
use passwords::Users;
pub use routes::{BackendKey, Purpose, Routes, SignOnKey};
use slots::Slots;
use turns::Turns;

/// The type of [`connection::to_itself`].
type Connect = fn(&Arc<Server>, SocketAddr, bool, bool) -> std::io::Result<Box<dyn Stream>>;

/// What all connections share.
pub struct Server {
    pub routes: ArcSwap<Routes>,
    pub secrets: ArcSwap<Secrets>,
    pub dialer: Dialer,
    pub observer: Arc<Observer>,
    pub limiter: Arc<Limiter>,
    connections: Arc<Slots>,
    /// What the drain waits for: each task that has a client's connection, or may still accept one.
    tasks: TaskTracker,
    flows: Arc<udp::Flows>,
    buffers: Arc<Buffers>,
    compressors: Arc<Semaphore>,
    /// For the rules of ordinary requests, and of large ones.
    searches: Turns,
    large_searches: Turns,
    /// Hashing passwords is slow on purpose. Guessing takes at most one CPU.
    hashing: Turns,
    /// For handshakes with large keys, and for the certificates of clients and of backends.
    signing: Turns,
    trusted_proxies: Vec<IpNet>,
    proxy_protocol_from: Vec<IpNet>,
    /// A pointer, so that pools need not know how connections are served, which needs them.
    connect_to_itself: Connect,
    shutdown: Shutdown,
}

/// The loaded contents of Secrets, keyed by the names of the tenants' own Secrets.
#[derive(Default)]
pub struct Secrets {
    pub certificates: HashMap<ObjectKey, Arc<CertifiedKey>>,
    pub users: HashMap<ObjectKey, Arc<Users>>,
    pub authorities: HashMap<ObjectKey, Arc<Authority>>,
    pub challenges: BTreeMap<String, String>,
}

impl Server {
    pub fn new(options: &Options, metrics: &Metrics, shutdown: Shutdown) -> Arc<Server> {
        let files =
            usize::try_from(keelson_process::descriptors::raise_limit()).unwrap_or(usize::MAX);
        Arc::new(Server {
            routes: ArcSwap::default(),
            secrets: ArcSwap::default(),
            dialer: Dialer::new(options.cluster_cidr.clone()),
            observer: Arc::new(Observer::new(options, metrics)),
            connections: Slots::new(options.max_connections.min(files / 3)),
            tasks: TaskTracker::new(),
            flows: udp::Flows::new(udp::MAX_FLOWS.min(files / 6)),
            limiter: Arc::default(),
            buffers: Buffers::new(
                options.buffer_dir.clone(),
                u64::from(options.buffer_mib) << 20,
            ),
            compressors: Arc::new(Semaphore::new(compress::MAX_COMPRESSIONS)),
            searches: Turns::new(4),
            large_searches: Turns::new(2),
            hashing: Turns::new(1),
            signing: Turns::new(2),
            trusted_proxies: options.trusted_proxies.clone(),
            proxy_protocol_from: options.proxy_protocol_from.clone(),
            connect_to_itself: connection::to_itself,
            shutdown,
        })
    }

    /// After the shutdown has begun: waits until the clients' connections have ended, and writes
    /// the rest of the access log.
    pub async fn drain(&self, limit: Duration) {
        self.tasks.close();
        // What takes longer ends with the process.
        let _ = tokio::time::timeout(limit, self.tasks.wait()).await;
        self.observer.flush().await;
    }
}

/// One of them, by their weights.
fn choose(backends: &[Weighted]) -> Option<&Weighted> {
    if let [only] = backends {
        return (only.weight > 0).then_some(only);
    }
    let total: u64 = backends
        .iter()
        .map(|backend| u64::from(backend.weight))
        .sum();
    let (drawn, mut sum) = (rand::random_range(0..total.max(1)), 0);
    backends.iter().find(|backend| {
        sum += u64::from(backend.weight);
        drawn < sum
    })
}
