//! The table of UDP flows. Anybody can open one with a single datagram, so a full table drops a
//! flow to admit the next.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use keelson_routing::rule::Target;
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::socket::Ends;

/// The datagrams between one port of a client and one endpoint.
pub struct Flow {
    /// The namespace of the flow's listener.
    pub namespace: Arc<str>,
    pub target: Target,
    pub endpoint: SocketAddr,
    /// Connected to the endpoint.
    pub socket: UdpSocket,
    /// When its route was last found to be the same.
    pub checked: Mutex<Instant>,
    /// The client has sent again since the flow was last considered for dropping.
    pub is_in_use: AtomicBool,
    /// Told when it has left the table.
    pub ended: Notify,
}

pub struct Flows {
    capacity: usize,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    flows: HashMap<Ends, (u64, Arc<Flow>)>,
    /// Each namespace's flows by their turns, the next to be dropped first.
    queues: HashMap<Arc<str>, BTreeMap<u64, Ends>>,
    turns: u64,
}

impl Flows {
    pub fn new(capacity: usize) -> Arc<Flows> {
        Arc::new(Flows {
            capacity,
            table: Mutex::default(),
        })
    }

    pub fn get(&self, ends: Ends) -> Option<Arc<Flow>> {
        self.table
            .lock()
            .flows
            .get(&ends)
            .map(|(_, flow)| flow.clone())
    }

    /// True if another flow had to go. That is one of the namespace with the most, and if possible
    /// one that is not in use.
    pub fn insert(&self, ends: Ends, flow: Arc<Flow>) -> bool {
        let mut table = self.table.lock();
        table.end(ends);
        let is_full = table.flows.len() >= self.capacity;
        while table.flows.len() >= self.capacity {
            let longest = table.queues.values().max_by_key(|queue| queue.len());
            let Some(&oldest) = longest.and_then(|queue| queue.values().next()) else {
                break;
            };
            match table.take(oldest) {
                Some(flow) if flow.is_in_use.swap(false, Relaxed) => table.put(oldest, flow),
                dropped => dropped.into_iter().for_each(|flow| flow.ended.notify_one()),
            }
        }
        table.put(ends, flow);
        is_full
    }

    pub fn end(&self, ends: Ends) {
        self.table.lock().end(ends);
    }

    /// Unless another flow has these ends by now.
    pub fn remove(&self, ends: Ends, flow: &Arc<Flow>) {
        let mut table = self.table.lock();
        if table
            .flows
            .get(&ends)
            .is_some_and(|(_, known)| Arc::ptr_eq(known, flow))
        {
            table.end(ends);
        }
    }
}

impl Table {
    fn put(&mut self, ends: Ends, flow: Arc<Flow>) {
        self.turns += 1;
        self.queues
            .entry(flow.namespace.clone())
            .or_default()
            .insert(self.turns, ends);
        self.flows.insert(ends, (self.turns, flow));
    }

    fn take(&mut self, ends: Ends) -> Option<Arc<Flow>> {
        let (turn, flow) = self.flows.remove(&ends)?;
        let queue = self.queues.get_mut(&flow.namespace)?;
        queue.remove(&turn);
        if queue.is_empty() {
            self.queues.remove(&flow.namespace);
        }
        Some(flow)
    }

    fn end(&mut self, ends: Ends) {
        self.take(ends)
            .into_iter()
            .for_each(|flow| flow.ended.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use keelson_client::ObjectKey;
    use keelson_routing::rule::Port;

    use super::*;

    #[tokio::test]
    async fn a_flood_drops_neither_another_namespaces_flow_nor_one_in_use() {
        let (flows, local) = (Flows::new(8), SocketAddr::from(([127, 0, 0, 1], 0)));
        let ends = |port| Ends {
            client: SocketAddr::new(local.ip(), port),
            local,
        };
        for (port, namespace) in
            (0..100).map(|port| (port, if port == 0 { "calm" } else { "flooded" }))
        {
            let flow = Flow {
                namespace: namespace.into(),
                target: Target {
                    service: ObjectKey::new(namespace, "dns"),
                    port: Port::Number(53),
                    protocol: None,
                },
                endpoint: local,
                socket: UdpSocket::bind(local).await.expect("a socket"),
                checked: Instant::now().into(),
                is_in_use: false.into(),
                ended: Notify::new(),
            };
            assert_eq!(flows.insert(ends(port), Arc::new(flow)), port >= 8);
            flows
                .get(ends(1))
                .into_iter()
                .for_each(|flow| flow.is_in_use.store(true, Relaxed));
        }
        let left = Vec::from_iter((0..100).filter(|port| flows.get(ends(*port)).is_some()));
        assert_eq!(
            (&left[..2], left.len(), left.last()),
            (&[0, 1][..], 8, Some(&99))
        );
    }
}
