//! Keeps the addresses of names outside the cluster current, by the node's resolver. No request
//! waits for a lookup but the first.

use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::reach::Rejection;
use crate::serve::turns::Turns;

/// The resolver tells no time to live. This is how long ingress-nginx keeps a response.
const VALID: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(5);
/// Lookups that may fail in a row before the last addresses are given up.
const FORGIVEN: u32 = 12;

/// A namespace and a name.
type Key = (Arc<str>, Arc<str>);
type Reply = Arc<Mutex<Result<Vec<IpAddr>, Rejection>>>;
type Wake = Arc<dyn Fn() + Send + Sync>;

pub struct Names {
    /// A tenant whose name server hangs delays only its own lookups.
    followed: Mutex<HashMap<Key, Followed>>,
    turns: Arc<Turns>,
    wake: Wake,
}

struct Followed {
    response: Reply,
    task: JoinHandle<()>,
    is_used: bool,
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Names {
    pub fn new(wake: Wake) -> Names {
        Names {
            followed: Mutex::default(),
            turns: Arc::new(Turns::new(8)),
            wake,
        }
    }

    pub fn get(&self, namespace: &str, name: &str) -> Result<Vec<IpAddr>, Rejection> {
        let mut all = self.followed.lock();
        let followed = all
            .entry((namespace.into(), name.into()))
            .or_insert_with_key(|key| {
                let response = Arc::new(Mutex::new(Err(Rejection::Pending)));
                let (key, own, turns, wake) = (
                    key.clone(),
                    response.clone(),
                    self.turns.clone(),
                    self.wake.clone(),
                );
                let task = async move {
                    keelson_process::supervised!("name-lookups", follow(&key, &own, &turns, &wake))
                        .await
                };
                Followed {
                    response,
                    task: keelson_process::spawn(task),
                    is_used: true,
                }
            });
        followed.is_used = true;
        followed.response.lock().clone()
    }

    /// Stops following the names that have not been asked for since the last call.
    pub fn forget_unused(&self) {
        self.followed
            .lock()
            .retain(|_, followed| std::mem::take(&mut followed.is_used));
    }
}

async fn follow((namespace, name): &Key, response: &Reply, turns: &Turns, wake: &Wake) {
    let mut failures = 0u32;
    loop {
        let name = name.clone();
        let found = turns
            .run(namespace, move || (&*name, 0).to_socket_addrs().ok())
            .await
            .flatten();
        let mut found = Vec::from_iter(found.into_iter().flatten().map(|socket| socket.ip()));
        found.sort_unstable();
        found.dedup();
        failures = if found.is_empty() {
            failures.saturating_add(1)
        } else {
            0
        };
        let new = if found.is_empty() {
            Err(Rejection::Unresolved)
        } else {
            Ok(found)
        };
        let is_forgiven = (1..=FORGIVEN).contains(&failures) && response.lock().is_ok();
        if !is_forgiven && std::mem::replace(&mut *response.lock(), new.clone()) != new {
            wake();
        }
        tokio::time::sleep(if (1..=FORGIVEN).contains(&failures) {
            RETRY
        } else {
            VALID
        })
        .await;
    }
}
