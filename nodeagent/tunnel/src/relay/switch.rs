//! Passes frames between this node and its relay connections, and on a server from one connection
//! to another.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt as _, TryStreamExt as _};
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite};

use super::frame::{self, Frame};

/// Frames for a slow connection are dropped beyond this number, as a router would drop them.
const QUEUE_FRAMES: usize = 512;
const HEARTBEAT: Duration = Duration::from_secs(2);
/// A connection is closed after this long without a frame, because a NAT that has changed its
/// address closes no connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(8);

/// A payload for this node.
pub struct Arrival {
    pub sender: String,
    pub relay: String,
    pub payload: Bytes,
}

#[derive(Default)]
struct Peer {
    is_server: bool,
    /// The addresses at which the peer has replied, to this node or to a server.
    proven: BTreeSet<IpAddr>,
}

pub struct Switch {
    own_name: String,
    /// The other nodes that have a key, by their names.
    peers: RwLock<HashMap<String, Peer>>,
    /// The send queue of each connection. A connection ends when its entry is removed or replaced.
    connections: RwLock<HashMap<String, mpsc::Sender<Bytes>>>,
    arrivals: mpsc::Sender<Arrival>,
}

impl Switch {
    pub fn new(own_name: &str) -> (Switch, mpsc::Receiver<Arrival>) {
        let (arrivals, receiver) = mpsc::channel(QUEUE_FRAMES);
        (
            Switch {
                own_name: own_name.to_owned(),
                peers: RwLock::default(),
                connections: RwLock::default(),
                arrivals,
            },
            receiver,
        )
    }

    /// Replaces the peers, and closes the connections to all other nodes. Each value says whether
    /// the peer is a server.
    pub fn set_peers(&self, peers: HashMap<String, bool>) {
        let mut connections = self.connections.write();
        connections.retain(|name, _| peers.contains_key(name));
        *self.peers.write() = peers
            .into_iter()
            .map(|(name, is_server)| {
                (
                    name,
                    Peer {
                        is_server,
                        ..Peer::default()
                    },
                )
            })
            .collect();
    }

    /// Adds to `proven` the claimed addresses that servers have confirmed for the node, and keeps
    /// the result for other nodes' queries.
    pub fn merge_proofs(&self, node: &str, claimed: &[IpAddr], proven: &mut BTreeSet<IpAddr>) {
        if let Some(peer) = self.peers.write().get_mut(node) {
            proven.extend(
                peer.proven
                    .iter()
                    .filter(|address| claimed.contains(address)),
            );
            peer.proven.clone_from(proven);
        }
    }

    pub fn ask_for_proofs(&self, server: &str, node: &str) {
        self.enqueue(server, &Frame::Query(node.to_owned()));
    }

    pub fn is_connected(&self, node: &str) -> bool {
        self.connections
            .read()
            .get(node)
            .is_some_and(|queue| !queue.is_closed())
    }

    pub fn send(&self, relay: &str, destination: &str, payload: Bytes) {
        self.enqueue(relay, &Frame::To(destination.to_owned(), payload));
    }

    fn enqueue(&self, node: &str, frame: &Frame) {
        if let Some((queue, bytes)) = self.connections.read().get(node).zip(frame.encode()) {
            let _ = queue.try_send(bytes);
        }
    }

    fn register(&self, node: &str) -> io::Result<mpsc::Receiver<Bytes>> {
        let mut connections = self.connections.write();
        if !self.peers.read().contains_key(node) {
            return Err(io::Error::other(format!("{node} is not in the mesh")));
        }
        let (sender, receiver) = mpsc::channel(QUEUE_FRAMES);
        connections.insert(node.to_owned(), sender);
        Ok(receiver)
    }

    /// Serves an authenticated connection with `node` until it ends.
    pub async fn serve(&self, node: &str, stream: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let queue = self.register(node)?;
        let (reader, writer) = tokio::io::split(stream);
        tokio::select! {
            ended = self.read(node, reader) => ended,
            ended = write(queue, writer) => ended,
        }
    }

    async fn read(&self, node: &str, reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut frames = FramedRead::new(reader, frame::codec());
        while let Some(bytes) = timeout(SILENCE_TIMEOUT, frames.try_next()).await?? {
            if let Some((sender, payload)) =
                Frame::decode(bytes.freeze()).and_then(|frame| self.handle(node, frame))
            {
                self.arrivals
                    .send(Arrival {
                        sender,
                        relay: node.to_owned(),
                        payload,
                    })
                    .await
                    .map_err(io::Error::other)?;
            }
            // Yield now and then, or a fast sender would fill the queue of a connection whose
            // writer needs this thread.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// Handles a frame from `node`. Returns the sender and the payload if the frame has a payload
    /// for this node.
    fn handle(&self, node: &str, frame: Frame) -> Option<(String, Bytes)> {
        let is_from_server = self.peers.read().get(node)?.is_server;
        match frame {
            Frame::To(destination, payload) if destination == self.own_name => {
                return Some((node.to_owned(), payload));
            }
            Frame::From(sender, payload) if is_from_server => return Some((sender, payload)),
            Frame::To(destination, payload) => {
                self.enqueue(&destination, &Frame::From(node.to_owned(), payload))
            }
            Frame::Query(other) => {
                let proven = serde_json::to_vec(&self.peers.read().get(&other)?.proven).ok()?;
                self.enqueue(node, &Frame::Addresses(other, proven.into()));
            }
            Frame::Addresses(other, json) if is_from_server => {
                self.peers
                    .write()
                    .get_mut(&other)?
                    .proven
                    .append(&mut serde_json::from_slice(&json).ok()?);
            }
            _ => {}
        }
        None
    }
}

async fn write(
    mut queue: mpsc::Receiver<Bytes>,
    writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut frames, mut batch) = (FramedWrite::new(writer, frame::codec()), Vec::new());
    loop {
        match timeout(HEARTBEAT, queue.recv_many(&mut batch, QUEUE_FRAMES / 16)).await {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(_) => batch.extend(Frame::Heartbeat.encode()),
        }
        timeout(
            SILENCE_TIMEOUT,
            frames.send_all(&mut futures::stream::iter(batch.drain(..).map(Ok))),
        )
        .await??;
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::codec::Framed;

    use super::*;

    #[test]
    fn only_a_server_can_prove_an_address() {
        let ((switch, _), mut proven) = (Switch::new("home"), BTreeSet::new());
        switch.set_peers([("worker".to_owned(), false), ("server".to_owned(), true)].into());
        for (sender, expected) in [("worker", 0), ("server", 1)] {
            switch.handle(
                sender,
                Frame::Addresses("worker".into(), r#"["192.0.2.1", "192.0.2.9"]"#.into()),
            );
            switch.merge_proofs("worker", &[[192, 0, 2, 1].into()], &mut proven);
            assert_eq!(proven.len(), expected, "{sender}");
        }
    }

    #[tokio::test]
    async fn a_worker_sends_only_under_its_own_name_and_only_while_it_is_in_the_mesh()
    -> io::Result<()> {
        let (switch, mut arrivals) = Switch::new("server");
        switch.set_peers([("worker".to_owned(), false)].into());
        assert!(
            switch
                .serve("stranger", tokio::io::duplex(1).0)
                .await
                .is_err()
        );

        let (near, far) = tokio::io::duplex(1024);
        let mut far = Framed::new(far, frame::codec());
        for frame in [
            Frame::From("other".into(), "forged".into()),
            Frame::To("server".into(), "own".into()),
        ] {
            far.send(frame.encode().expect("a small frame")).await?;
        }
        let receive_and_remove = async {
            let Arrival {
                sender, payload, ..
            } = arrivals.recv().await.expect("a payload");
            assert_eq!((sender.as_str(), payload), ("worker", "own".into()));
            switch.set_peers(HashMap::new());
        };
        tokio::join!(switch.serve("worker", near), receive_and_remove).0
    }
}
