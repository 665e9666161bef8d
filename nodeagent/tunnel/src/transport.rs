//! Sends and receives what WireGuard does not send directly itself: probes, and the messages of
//! relayed peers.
//!
//! WireGuard knows only UDP endpoints, so each peer has a [`Proxy`] on loopback, which is its
//! endpoint while it is relayed. Once a direct path works, the proxy sends by that path. Both ends
//! then roam to it without a loss, and no late relayed packet pulls them back.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use ipnet::IpNet;
use keelson_mesh::{PORT, Via};
use keelson_process::supervision::vital;
use parking_lot::RwLock;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::probe::{self, Probe};
use crate::relay::{Arrival, MAX_BYTES, Switch};

/// The length of the queue of probe replies. Further replies are dropped, which is the same as a
/// loss on the way.
const QUEUED_REPLIES: usize = 4096;

pub struct Transport {
    pub switch: Arc<Switch>,
    pub own_uid: RwLock<String>,
    /// The probe sockets, one for each of the cluster's address families, each with the address to
    /// which it is bound.
    sockets: Vec<(SocketAddr, UdpSocket)>,
    proxies: RwLock<HashMap<String, Arc<Proxy>>>,
    replies: mpsc::Sender<Probe>,
}

pub struct Proxy {
    pub address: SocketAddr,
    pub via: watch::Sender<Option<Via>>,
    socket: UdpSocket,
    closed: CancellationToken,
}

impl Transport {
    /// Opens the probe sockets. Also returns the channel on which the replies to probes arrive.
    pub async fn open(
        own_name: &str,
        pods: &[IpNet],
    ) -> io::Result<(Arc<Transport>, mpsc::Receiver<Probe>)> {
        let mut sockets = Vec::new();
        for range in pods {
            let socket = probe::open_socket(range.addr()).await?;
            sockets.push((socket.local_addr()?, socket));
        }
        let ((switch, arrivals), (replies, receiver)) =
            (Switch::new(own_name), mpsc::channel(QUEUED_REPLIES));
        let (own_uid, proxies) = Default::default();
        let transport = Arc::new(Transport {
            switch: Arc::new(switch),
            own_uid,
            sockets,
            proxies,
            replies,
        });
        vital::spawn(
            "relayed-packets",
            transport.clone().receive_relayed(arrivals),
        );
        (0..pods.len())
            .for_each(|index| vital::spawn("probes", transport.clone().receive_probes(index)));
        Ok((transport, receiver))
    }

    /// Returns the ports of the sockets, in the order of the pods' ranges.
    pub fn ports(&self) -> impl Iterator<Item = u16> {
        self.sockets.iter().map(|(bound, _)| bound.port())
    }

    /// Sends a payload to a peer by this path. A payload that cannot be sent at once is lost, like
    /// any datagram.
    pub fn send(&self, via: &Via, peer: &str, payload: &[u8]) {
        match via {
            Via::Relay(relay) => self
                .switch
                .send(relay, peer, Bytes::copy_from_slice(payload)),
            Via::Direct(endpoint) => {
                for (_, socket) in self
                    .sockets
                    .iter()
                    .filter(|(bound, _)| bound.is_ipv4() == endpoint.is_ipv4())
                {
                    let _ = socket.try_send_to(payload, *endpoint);
                }
            }
        }
    }

    pub async fn open_proxy(self: &Arc<Self>, peer: &str) -> io::Result<Arc<Proxy>> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        socket.connect((Ipv4Addr::LOCALHOST, PORT)).await?;
        probe::enlarge_buffers(&socket);
        let proxy = Arc::new(Proxy {
            address: socket.local_addr()?,
            via: watch::Sender::default(),
            socket,
            closed: CancellationToken::new(),
        });
        self.proxies.write().insert(peer.to_owned(), proxy.clone());
        vital::spawn(
            "relayed-packets",
            self.clone().forward(peer.to_owned(), proxy.clone()),
        );
        Ok(proxy)
    }

    pub fn close_proxy(&self, peer: &str) {
        self.proxies
            .write()
            .remove(peer)
            .inspect(|proxy| proxy.closed.cancel());
    }

    /// Forwards WireGuard's messages from a peer's proxy. While the peer has no path, the last
    /// message is held back: it is usually a handshake, which WireGuard repeats only after five
    /// seconds.
    async fn forward(self: Arc<Self>, peer: String, proxy: Arc<Proxy>) {
        let (mut buffer, mut unsent, mut via) = ([0; MAX_BYTES], None, proxy.via.subscribe());
        loop {
            tokio::select! {
                received = proxy.socket.recv(&mut buffer) => unsent = received.ok(),
                _ = via.changed(), if unsent.is_some() => {}
                () = proxy.closed.cancelled() => return,
            }
            if let Some(via) = &*via.borrow_and_update()
                && let Some(length) = unsent.take()
            {
                self.send(via, &peer, &buffer[..length]);
            }
        }
    }

    async fn receive_relayed(self: Arc<Self>, mut arrivals: mpsc::Receiver<Arrival>) {
        while let Some(Arrival {
            sender,
            relay,
            payload,
        }) = arrivals.recv().await
        {
            if let Some(probe) = Probe::decode(&payload) {
                self.handle(probe, &Via::Relay(relay), &sender);
            } else if let Some(proxy) = self.proxies.read().get(&sender) {
                // Use this relay for now, so that the response to a handshake need not wait for
                // this node's own probes. Nobody is notified, because the response replaces what
                // the proxy holds back.
                proxy.via.send_if_modified(|via| {
                    via.get_or_insert(Via::Relay(relay));
                    false
                });
                let _ = proxy.socket.try_send(&payload);
            }
        }
    }

    async fn receive_probes(self: Arc<Self>, index: usize) {
        let mut buffer = [0; MAX_BYTES];
        loop {
            if let Ok((length, source)) = self.sockets[index].1.recv_from(&mut buffer).await
                && let Some(probe) = Probe::decode(&buffer[..length])
            {
                self.handle(probe, &Via::Direct(source), "");
            }
        }
    }

    fn handle(&self, probe: Probe, via: &Via, sender: &str) {
        if probe.is_reply {
            let _ = self.replies.try_send(probe);
        } else if probe.target == *self.own_uid.read() {
            self.send(
                via,
                sender,
                &Probe {
                    is_reply: true,
                    ..probe
                }
                .encode(),
            );
        }
    }
}
