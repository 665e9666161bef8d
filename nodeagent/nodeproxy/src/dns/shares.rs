//! What one client may have under way at once, so that a storm of one leaves room for the others.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Cheap to clone.
#[derive(Clone)]
pub struct Shares {
    taken: Arc<Mutex<Taken>>,
    of_one: usize,
    of_all: usize,
}

#[derive(Default)]
struct Taken {
    by_client: HashMap<IpAddr, usize>,
    all: usize,
}

/// Gives the slot back when it is dropped.
pub struct Share {
    taken: Arc<Mutex<Taken>>,
    client: IpAddr,
}

impl Shares {
    pub fn new(of_one: usize, of_all: usize) -> Shares {
        Shares {
            taken: Arc::default(),
            of_one,
            of_all,
        }
    }

    /// A slot for a client; None if it, or all together, have as many as there may be.
    pub fn take(&self, client: IpAddr) -> Option<Share> {
        let mut taken = self.taken.lock();
        if taken.all >= self.of_all {
            return None;
        }
        let own = taken.by_client.entry(client).or_default();
        if *own >= self.of_one {
            return None;
        }
        *own += 1;
        taken.all += 1;
        Some(Share {
            taken: self.taken.clone(),
            client,
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.all -= 1;
        if let Some(own) = taken.by_client.get_mut(&self.client) {
            *own -= 1;
            if *own == 0 {
                taken.by_client.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_leaves_room_for_others() {
        let shares = Shares::new(2, 3);
        let [greedy, modest, late] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let first = shares.take(greedy);
        let second = shares.take(greedy);
        assert!(first.is_some() && second.is_some());
        assert!(shares.take(greedy).is_none());
        let third = shares.take(modest);
        assert!(third.is_some());
        assert!(shares.take(late).is_none());
        drop(first);
        assert!(shares.take(late).is_some());
        drop((second, third));
        assert_eq!(shares.taken.lock().by_client.len(), 0);
    }
}
