//! All names that are not the cluster's: asked of others, once for all who want to know, and kept
//! for a while.
//!
//! That also ends a forwarding loop: a query that an upstream server sends back waits for the first
//! one, and fails with it.

mod cache;
mod exchange;
mod servers;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cache::Cache;
use hickory_proto::op::ResponseCode;
use keelson_corefile::Upstreams;
use parking_lot::Mutex;
pub use servers::Servers;
use tokio::runtime::Handle;

use super::request::Request;
use super::response::Response;
use super::shares::{Share, Shares};

/// Queries that wait for a response: of one client, and of all.
const WAITING_OF_ONE: usize = 200;
const WAITING: usize = 5000;
/// Different ones among them.
const UNDER_WAY: usize = 1000;

/// Gets the response and its age.
pub type Reply = Box<dyn FnOnce(&Response, Duration) + Send>;
/// The clients that are waiting for the same query.
type Askers = Vec<(Reply, Share)>;

pub struct Others {
    servers: Servers,
    cache: Mutex<Cache>,
    waiting: Mutex<HashMap<Box<[u8]>, Askers>>,
    shares: Shares,
    runtime: Handle,
}

impl Others {
    /// Queries are sent on `runtime`.
    pub fn new(servers: Servers, runtime: Handle) -> Others {
        Others {
            servers,
            cache: Mutex::default(),
            waiting: Mutex::default(),
            shares: Shares::new(WAITING_OF_ONE, WAITING),
            runtime,
        }
    }

    pub fn measure_cache(&self) {
        let cache = self.cache.lock();
        let with_records = cache
            .responses()
            .filter(|response| response.has_records())
            .count();
        super::metrics::cache_holds(with_records, cache.responses().count() - with_records);
    }

    /// What is known already, and its age.
    pub fn known(
        &self,
        request: &Request,
        chosen: Option<&Upstreams>,
    ) -> Option<(Arc<Response>, Duration)> {
        self.cache.lock().get(&key(request, chosen), Instant::now())
    }

    /// Asks for a client and calls `reply` with the response, on some other thread or at once.
    pub fn ask(
        self: &Arc<Self>,
        request: &Request,
        chosen: Option<Arc<Upstreams>>,
        client: IpAddr,
        reply: Reply,
    ) {
        if let Some((response, age)) = self.known(request, chosen.as_deref()) {
            return reply(&response, age);
        }
        let refuse = |reply: Reply| reply(&Response::empty(ResponseCode::Refused), Duration::ZERO);
        let Some(share) = self.shares.take(client) else {
            return refuse(reply);
        };
        let key: Box<[u8]> = key(request, chosen.as_deref()).into();
        let mut waiting = self.waiting.lock();
        if let Some(others) = waiting.get_mut(&key) {
            others.push((reply, share));
            return;
        }
        if waiting.len() >= UNDER_WAY {
            drop(waiting);
            return refuse(reply);
        }
        waiting.insert(key.clone(), vec![(reply, share)]);
        drop(waiting);
        let (this, request) = (self.clone(), request.clone());
        keelson_process::spawn_on(&self.runtime, async move {
            this.find_out(request, chosen, key).await
        });
    }

    async fn find_out(
        self: Arc<Self>,
        request: Request,
        chosen: Option<Arc<Upstreams>>,
        key: Box<[u8]>,
    ) {
        let asking = {
            let this = self.clone();
            // On a task of its own: whatever a server sends, those who wait get a response.
            keelson_process::spawn(async move {
                exchange::ask(&request, &this.servers.of(&request, chosen)).await
            })
        };
        let (response, holds) = asking
            .await
            .unwrap_or_else(|_| (Response::empty(ResponseCode::ServFail), Duration::ZERO));
        let response = Arc::new(response);
        self.cache
            .lock()
            .insert(&key, response.clone(), holds, Instant::now());
        let waiting = self.waiting.lock().remove(&key);
        for (reply, _share) in waiting.into_iter().flatten() {
            reply(&response, Duration::ZERO);
        }
    }
}

/// Servers that a rule has `chosen` may know a name differently from others, so their responses are
/// kept apart.
fn key<'a>(request: &'a Request, chosen: Option<&Upstreams>) -> Cow<'a, [u8]> {
    let Some(servers) = chosen else {
        return request.key().into();
    };
    let mut hasher = DefaultHasher::new();
    servers.addresses.hash(&mut hasher);
    // No label has this length, so the key is not that of another name.
    [
        &[u8::MAX][..],
        &hasher.finish().to_be_bytes(),
        request.key(),
    ]
    .concat()
    .into()
}
