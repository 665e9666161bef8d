//! Bounds the connections that are not known to be an API server's: those in their handshake, and
//! those of other clients.
//!
//! Every pod can connect to the agent. If a full table refused new connections, one pod could lock
//! the API server out. So the address that has the most connections loses its oldest.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const CONNECTIONS: usize = 256;
/// A connection has this long to show a certificate before it can be closed for another.
const GRACE: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(10);

struct Entry {
    address: IpAddr,
    since: Instant,
    closing: CancellationToken,
}

#[derive(Default)]
struct Table {
    next: u64,
    /// The oldest first.
    open: BTreeMap<u64, Entry>,
}

#[derive(Default)]
pub struct Guests(Arc<Mutex<Table>>);

/// A connection that counts until this is dropped.
pub struct Guest {
    table: Arc<Mutex<Table>>,
    number: u64,
    /// Cancelled when the connection has to make room for another.
    pub closing: CancellationToken,
}

impl Guests {
    pub async fn admit(&self, address: IpAddr) -> Guest {
        while !self.0.lock().make_room() {
            tokio::time::sleep(RETRY).await;
        }
        let mut table = self.0.lock();
        let (number, closing) = (table.next, CancellationToken::new());
        table.next += 1;
        table.open.insert(
            number,
            Entry {
                address,
                since: Instant::now(),
                closing: closing.clone(),
            },
        );
        Guest {
            table: self.0.clone(),
            number,
            closing,
        }
    }
}

impl Table {
    fn make_room(&mut self) -> bool {
        if self.open.len() < CONNECTIONS {
            return true;
        }
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for entry in self.open.values() {
            *counts.entry(entry.address).or_default() += 1;
        }
        let victim = self
            .open
            .iter()
            .rev()
            .max_by_key(|(_, entry)| counts[&entry.address]);
        let Some((&number, entry)) = victim.filter(|(_, entry)| entry.since.elapsed() >= GRACE)
        else {
            return false;
        };
        entry.closing.cancel();
        self.open.remove(&number);
        true
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.table.lock().open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_address_with_the_most_connections_loses_its_oldest() {
        let guests = Guests::default();
        let (quiet, greedy) = (IpAddr::from([10, 244, 0, 2]), IpAddr::from([10, 244, 0, 3]));
        let mut open = vec![guests.admit(quiet).await];
        for _ in 1..CONNECTIONS {
            open.push(guests.admit(greedy).await);
        }
        open.push(guests.admit(quiet).await);
        let closed: Vec<usize> = (0..open.len())
            .filter(|index| open[*index].closing.is_cancelled())
            .collect();
        assert_eq!(closed, [1]);
    }
}
