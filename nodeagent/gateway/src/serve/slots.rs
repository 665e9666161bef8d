//! A limit of which no single client can take all.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Once half of the slots are taken, a client that has this many gets no more.
const FAIR_SHARE: usize = 64;

pub struct Slots {
    capacity: usize,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    total: usize,
    by_client: HashMap<IpAddr, usize>,
}

/// Given back when it is dropped.
pub struct Slot {
    slots: Arc<Slots>,
    client: IpAddr,
}

/// One IPv6 host has a whole /64.
pub fn host_of(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        four => four,
    }
}

impl Slots {
    pub fn new(capacity: usize) -> Arc<Slots> {
        Arc::new(Slots {
            capacity,
            taken: Mutex::default(),
        })
    }

    pub fn take(self: &Arc<Self>, client: IpAddr) -> Option<Slot> {
        let client = host_of(client);
        let mut taken = self.taken.lock();
        let has_enough = || {
            taken
                .by_client
                .get(&client)
                .is_some_and(|own| *own >= FAIR_SHARE)
        };
        if taken.total >= self.capacity || (taken.total >= self.capacity / 2 && has_enough()) {
            return None;
        }
        taken.total += 1;
        *taken.by_client.entry(client).or_default() += 1;
        Some(Slot {
            slots: self.clone(),
            client,
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.slots.taken.lock();
        taken.total -= 1;
        match taken.by_client.get_mut(&self.client) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(taken.by_client.remove(&self.client)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_client_leaves_half_to_the_others() {
        let slots = Slots::new(1000);
        let all_of =
            |last| std::iter::from_fn(|| slots.take([192, 0, 2, last].into())).collect::<Vec<_>>();
        let (greedy, second) = (all_of(1), all_of(2));
        assert_eq!((greedy.len(), second.len()), (500, FAIR_SHARE));
        drop((greedy, second));
        let taken = slots.taken.lock();
        assert!(taken.total == 0 && taken.by_client.is_empty());
    }
}
