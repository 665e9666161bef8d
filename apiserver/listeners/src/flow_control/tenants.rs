//! What one tenant may have in this server beside its seats: watches and other streams, responses
//! that it has not read yet, gRPC messages that it has sent, threads for its large writes, and
//! turns for its searches.
//!
//! Fairness counts tenants as well as flows, because a namespace can have any number of service
//! accounts, and seats alone share neither CPU nor memory.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

pub(super) use apiserver_cluster::turns::tenant_of;
use apiserver_registry::user::User;
use keelson_objects::status::StatusError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fifth of the watches that a server allows.
const STREAM_LIMIT: usize = 10_000;
const UNSENT_LIMIT: usize = 64 << 20;
const RECEIVED_LIMIT: usize = 64 << 20;
const PAST_LIMIT: usize = 64 << 20;
const HEADS_LIMIT: usize = 32 << 20;
const LARGE_WRITES: usize = 2;
const SEARCHES: usize = 2;
/// Tenants are counted in so many buckets, by a hash with a secret key.
const BUCKETS: usize = 4096;

pub(crate) struct Tenants {
    hasher: RandomState,
    streams: Arc<[AtomicUsize]>,
    unsent_bytes: Arc<[AtomicUsize]>,
    received_bytes: Arc<[AtomicUsize]>,
    past_bytes: Arc<[AtomicUsize]>,
    head_bytes: Arc<[AtomicUsize]>,
    large_writes: Turns,
    large_writes_of_administrators: Arc<Semaphore>,
    searches: Turns,
}

type Turns = Box<[OnceLock<Arc<Semaphore>>]>;

/// Counts against a tenant until it is dropped.
pub(crate) struct Held {
    counts: Arc<[AtomicUsize]>,
    bucket: usize,
    amount: usize,
}

impl Held {
    /// Takes over what another holds of the same count.
    pub fn absorb(&mut self, mut other: Held) {
        self.amount += std::mem::take(&mut other.amount);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.counts[self.bucket].fetch_sub(self.amount, Ordering::Relaxed);
    }
}

impl Default for Tenants {
    fn default() -> Tenants {
        let counts = || (0..BUCKETS).map(|_| AtomicUsize::new(0)).collect();
        let turns = || (0..BUCKETS).map(|_| OnceLock::new()).collect();
        Tenants {
            hasher: RandomState::new(),
            streams: counts(),
            unsent_bytes: counts(),
            received_bytes: counts(),
            past_bytes: counts(),
            head_bytes: counts(),
            large_writes: turns(),
            large_writes_of_administrators: Arc::new(Semaphore::new(2 * LARGE_WRITES)),
            searches: turns(),
        }
    }
}

impl Tenants {
    pub fn open_stream(&self, user: &User) -> Result<Held, StatusError> {
        let why = || {
            format!(
                "{} has {STREAM_LIMIT} watches and other streams open: close some",
                tenant_of(user)
            )
        };
        self.hold(&self.streams, user, 1, STREAM_LIMIT)
            .ok_or_else(|| StatusError::too_many_requests(why(), 5))
    }

    /// One response may be of any size.
    pub fn buffer_response(&self, user: &User, bytes: usize) -> Result<Held, StatusError> {
        let why = || {
            format!(
                "{} has not read {} MiB of earlier responses yet",
                tenant_of(user),
                UNSENT_LIMIT >> 20
            )
        };
        self.hold(&self.unsent_bytes, user, bytes, UNSENT_LIMIT)
            .ok_or_else(|| StatusError::too_many_requests(why(), 1))
    }

    /// Objects of the past, which no cache shares, until they are sent. One list may be of any
    /// size.
    pub fn buffer_past(&self, user: &User, bytes: usize) -> Result<Held, StatusError> {
        let why = || {
            format!(
                "{} has not read {} MiB of earlier lists of the past yet",
                tenant_of(user),
                PAST_LIMIT >> 20
            )
        };
        self.hold(&self.past_bytes, user, bytes, PAST_LIMIT)
            .ok_or_else(|| StatusError::too_many_requests(why(), 1))
    }

    pub fn large_head(&self, user: &User, bytes: usize) -> Result<Held, StatusError> {
        let why = || {
            format!(
                "the open requests of {} have {} MiB of headers: close some",
                tenant_of(user),
                HEADS_LIMIT >> 20
            )
        };
        self.hold(&self.head_bytes, user, bytes, HEADS_LIMIT)
            .ok_or_else(|| StatusError::too_many_requests(why(), 1))
    }

    /// A part of a message that must be read before it can be authorized.
    pub fn receive(&self, user: &User, bytes: usize) -> Option<Held> {
        self.hold(&self.received_bytes, user, bytes, RECEIVED_LIMIT)
    }

    /// Waits until the tenant has few large writes under way. Each holds its object parsed, so
    /// administrators wait too, in a queue that they share with no tenant.
    pub async fn large_write(&self, user: &User) -> Option<OwnedSemaphorePermit> {
        match user.in_group(User::MASTERS) {
            true => self
                .large_writes_of_administrators
                .clone()
                .acquire_owned()
                .await
                .ok(),
            false => self.turn(&self.large_writes, user, LARGE_WRITES).await,
        }
    }

    /// The same for requests that search the cluster or its history. They wait here, so that they
    /// hold no seats meanwhile. Administrators do not wait.
    pub async fn search(&self, user: &User) -> Option<OwnedSemaphorePermit> {
        if user.in_group(User::MASTERS) {
            None
        } else {
            self.turn(&self.searches, user, SEARCHES).await
        }
    }

    async fn turn(
        &self,
        turns: &Turns,
        user: &User,
        at_once: usize,
    ) -> Option<OwnedSemaphorePermit> {
        let turns = turns[self.bucket(user)].get_or_init(|| Arc::new(Semaphore::new(at_once)));
        turns.clone().acquire_owned().await.ok()
    }

    fn bucket(&self, user: &User) -> usize {
        (self.hasher.hash_one(tenant_of(user)) % BUCKETS as u64) as usize
    }

    fn hold(
        &self,
        counts: &Arc<[AtomicUsize]>,
        user: &User,
        amount: usize,
        limit: usize,
    ) -> Option<Held> {
        let bucket = self.bucket(user);
        let before = counts[bucket].fetch_add(amount, Ordering::Relaxed);
        let held = Held {
            counts: counts.clone(),
            bucket,
            amount,
        };
        (before < limit || user.in_group(User::MASTERS)).then_some(held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_tenant_has_few_searches_at_a_time() {
        use futures::FutureExt;
        let (tenants, ada) = (Tenants::default(), User::new("ada", &[]));
        let others = (0..).map(|number| User::new(format!("user-{number}"), &[]));
        let other = { others }
            .find(|other| tenants.bucket(other) != tenants.bucket(&ada))
            .expect("another bucket");
        let mut turns = vec![tenants.search(&ada).await, tenants.search(&ada).await];
        assert!(tenants.search(&ada).now_or_never().is_none());
        assert!(tenants.search(&other).now_or_never().is_some());
        turns.pop();
        assert!(tenants.search(&ada).now_or_never().is_some());
    }

    #[test]
    fn the_accounts_of_a_namespace_share_their_streams() {
        let tenants = Tenants::default();
        let [one, other] = ["web:a", "web:b"]
            .map(|name| User::new(format!("{}{name}", User::SERVICE_ACCOUNT), &[]));
        let mut held: Vec<Held> = (0..STREAM_LIMIT)
            .map(|_| tenants.open_stream(&one).expect("within the limit"))
            .collect();
        assert_eq!(
            tenants.open_stream(&other).err().map(|error| error.code()),
            Some(429)
        );
        held.pop();
        assert!(tenants.open_stream(&other).is_ok());
        assert_eq!(tenant_of(&User::new("oidc:ada", &[])), "oidc:ada");
    }
}
