//! All names that are not the cluster's: asked of others, once for all who want to know, and kept for a while.

mod cache;
mod exchange;
mod servers;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::answer::Answer;
use super::question::Question;
use super::shares::{Share, Shares};
use cache::Cache;
pub use servers::{Servers, StubDomain};

/// Questions that wait for an answer: of one client, and of all.
const WAITING_OF_ONE: usize = 200;
const WAITING: usize = 5000;
/// Different ones among them.
const UNDER_WAY: usize = 1000;

/// Gets the answer and its age.
pub type Reply = Box<dyn FnOnce(&Answer, Duration) + Send>;
/// Those who asked the same.
type Askers = Vec<(Reply, Share)>;

pub struct Others {
    servers: Servers,
    cache: Mutex<Cache>,
    waiting: Mutex<HashMap<Box<[u8]>, Askers>>,
    shares: Shares,
    runtime: Handle,
}

impl Others {
    /// Questions are asked on `runtime`.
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
        let with_records = cache.answers().filter(|answer| answer.has_records()).count();
        super::metrics::cache_holds(with_records, cache.answers().count() - with_records);
    }

    /// What is known already, and its age.
    pub fn known(&self, question: &Question) -> Option<(Arc<Answer>, Duration)> {
        self.cache.lock().get(question.key(), Instant::now())
    }

    /// Asks for a client and calls `reply` with the answer, on some other thread or at once.
    pub fn ask(self: &Arc<Self>, question: &Question, client: IpAddr, reply: Reply) {
        if let Some((answer, age)) = self.known(question) {
            return reply(&answer, age);
        }
        let refuse = |reply: Reply| reply(&Answer::empty(ResponseCode::Refused), Duration::ZERO);
        let Some(share) = self.shares.take(client) else { return refuse(reply) };
        let mut waiting = self.waiting.lock();
        if let Some(others) = waiting.get_mut(question.key()) {
            others.push((reply, share));
            return;
        }
        if waiting.len() >= UNDER_WAY {
            drop(waiting);
            return refuse(reply);
        }
        waiting.insert(question.key().into(), vec![(reply, share)]);
        drop(waiting);
        let (this, question) = (self.clone(), question.clone());
        self.runtime.spawn(async move { this.find_out(question).await });
    }

    async fn find_out(self: Arc<Self>, question: Question) {
        let asking = {
            let (this, question) = (self.clone(), question.clone());
            // On a task of its own: whatever a server sends, those who wait are answered.
            tokio::spawn(async move { exchange::ask(&question, &this.servers.of(&question)).await })
        };
        let (answer, holds) = asking.await.unwrap_or_else(|_| (Answer::empty(ResponseCode::ServFail), Duration::ZERO));
        let answer = Arc::new(answer);
        self.cache.lock().insert(question.key(), answer.clone(), holds, Instant::now());
        let waiting = self.waiting.lock().remove(question.key());
        for (reply, _share) in waiting.into_iter().flatten() {
            reply(&answer, Duration::ZERO);
        }
    }
}
