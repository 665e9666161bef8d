//! The data plane. A request is served to its end with the rule and the endpoint that it began with, so no change drops it.

pub mod backend;
mod body;
mod connection;
pub mod dial;
mod forward;
mod headers;
pub mod listener;
mod observe;
pub mod passwords;
mod peer;
mod pool;
mod request;
mod slots;
mod socket;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use keelson_client::ObjectKey;
use keelson_process::Shutdown;
use keelson_process::metrics::Metrics;
use keelson_routing::rule::{Rule, Target, Weighted};
use keelson_routing::table::Table;
use rustls::sign::CertifiedKey;

use crate::Options;
use backend::Backend;
use dial::Dialer;
use observe::Observer;
use passwords::Users;
use slots::Slots;

/// What all connections share.
pub struct Server {
    pub routes: ArcSwap<Routes>,
    pub secrets: ArcSwap<Secrets>,
    pub dialer: Dialer,
    pub observer: Arc<Observer>,
    connections: Arc<Slots>,
    trusted_proxies: Vec<IpNet>,
    shutdown: Shutdown,
}

#[derive(Default)]
pub struct Routes {
    pub table: Table,
    /// The ports of each Service that the table names.
    pub backends: HashMap<ObjectKey, Vec<Arc<Backend>>>,
}

impl Routes {
    pub fn backend(&self, target: &Target) -> Option<&Arc<Backend>> {
        self.backends.get(&target.service)?.iter().find(|backend| backend.target == *target)
    }
}

/// By the names of the tenants' own Secrets.
#[derive(Default)]
pub struct Secrets {
    pub certificates: HashMap<ObjectKey, Arc<CertifiedKey>>,
    pub users: HashMap<ObjectKey, Arc<Users>>,
    pub challenges: BTreeMap<String, String>,
}

impl Server {
    pub fn new(options: &Options, metrics: &Metrics, shutdown: Shutdown) -> Arc<Server> {
        let files = usize::try_from(keelson_process::descriptors::raise_limit()).unwrap_or(usize::MAX);
        Arc::new(Server {
            routes: ArcSwap::default(),
            secrets: ArcSwap::default(),
            dialer: Dialer::new(options.cluster_cidr.clone()),
            observer: Arc::new(Observer::new(options, metrics)),
            connections: Slots::new(options.max_connections.min(files / 3)),
            trusted_proxies: options.trusted_proxies.clone(),
            shutdown,
        })
    }

    /// After the shutdown has begun: waits until the clients' connections have ended, and writes the rest of the access log.
    pub async fn drain(&self, limit: Duration) {
        let deadline = tokio::time::Instant::now() + limit;
        while !self.connections.is_empty() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.observer.flush().await;
    }
}

/// One of the rule's backends, by their weights.
fn choose(rule: &Rule) -> Option<&Weighted> {
    if let [only] = &rule.backends[..] {
        return (only.weight > 0).then_some(only);
    }
    let total: u64 = rule.backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let (drawn, mut sum) = (rand::random_range(0..total.max(1)), 0);
    rule.backends.iter().find(|backend| {
        sum += u64::from(backend.weight);
        drawn < sum
    })
}
