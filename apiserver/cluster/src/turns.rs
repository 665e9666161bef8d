//! A queue for costly work, such as a plan or a query of the history, in which tenants take turns.
//!
//! The gate does not bound such work: it goes on after its client has left, and its seats are free
//! again then.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use apiserver_registry::user::User;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A user, or all service accounts of a namespace together: who may write to a namespace can make
/// as many as they like.
pub fn tenant_of(user: &User) -> &str {
    let namespace = user
        .name
        .strip_prefix(User::SERVICE_ACCOUNT)
        .and_then(|rest| rest.find(':'));
    namespace.map_or(&user.name, |length| {
        &user.name[..User::SERVICE_ACCOUNT.len() + length]
    })
}

/// A tenant's further requests wait in a queue of its own, so nobody waits behind more than a few
/// of them. The gate bounds how many wait, and for how long.
pub struct Turns {
    all: Semaphore,
    of_one: usize,
    /// A semaphore for each tenant that has a turn or waits for one.
    tenants: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

/// Lasts until it is dropped.
pub struct Turn {
    _of_all: SemaphorePermit<'static>,
    _of_tenant: OwnedSemaphorePermit,
}

impl Turns {
    /// So many at once, of which one tenant gets half.
    pub const fn new(at_once: usize) -> Turns {
        Turns {
            all: Semaphore::const_new(at_once),
            of_one: at_once.div_ceil(2),
            tenants: Mutex::new(BTreeMap::new()),
        }
    }

    pub async fn take(&'static self, user: &User) -> Turn {
        let _of_tenant = self
            .queue_of(tenant_of(user))
            .acquire_owned()
            .await
            .expect("it is never closed");
        Turn {
            _of_all: self.all.acquire().await.expect("it is never closed"),
            _of_tenant,
        }
    }

    fn queue_of(&self, tenant: &str) -> Arc<Semaphore> {
        let mut tenants = self.tenants.lock();
        tenants
            .get(tenant)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let queue = Arc::new(Semaphore::new(self.of_one));
                tenants.retain(|_, queue| queue.strong_count() > 0);
                tenants.insert(tenant.to_owned(), Arc::downgrade(&queue));
                queue
            })
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_tenant_waits_for_one_turn_of_a_flood() {
        static TURNS: Turns = Turns::new(1);
        let accounts = [0, 1, 2]
            .map(|number| User::new(format!("{}web:{number}", User::SERVICE_ACCOUNT), &[]));
        let running = TURNS.take(&accounts[0]).await;
        let other = User::new("ada", &[]);
        let mut waiting =
            [&accounts[1], &accounts[2], &other].map(|user| Box::pin(TURNS.take(user)));
        for request in &mut waiting {
            assert!(poll!(request).is_pending());
        }
        drop(running);
        let [first, second, last] = &mut waiting;
        assert!(poll!(first).is_pending() && poll!(second).is_pending() && poll!(last).is_ready());
    }
}
