//! Two machines tell each other their statements: one JSON document goes each way, at the port for
//! certificates.
//!
//! There is no TLS, because machines of two incarnations may have no CA in common any more. Nothing
//! is believed for being sent.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout, Server, servers};
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Signed, record, revocations};

const MAX_MESSAGE_BYTES: u64 = 64 << 10;
/// A start waits so long for a machine that is off. It allows for one lost SYN.
pub const TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Message {
    /// The ID of the sender's cluster, if the sender is a server.
    pub cluster_id: Option<String>,
    pub statements: Vec<Signed>,
    /// The servers of the latest incarnation that the sender knows.
    pub servers: Vec<Server>,
    /// The proof of a caller that wants the [`revocations`] in place of a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asks_for_revocations: Option<String>,
}

impl Message {
    pub(super) fn of_this_machine(layout: &Layout) -> Result<Message> {
        let cluster = Cluster::demand(layout)?;
        let servers = match record::successor(layout, &cluster)? {
            Some(_) => Vec::new(),
            None => Server::own(&cluster)
                .into_iter()
                .chain(servers::known(layout))
                .collect(),
        };
        let cluster_id = cluster
            .is_server()
            .then(|| super::cluster_id(layout).ok())
            .flatten();
        Ok(Message {
            cluster_id,
            statements: record::statements(layout)?,
            servers,
            asks_for_revocations: None,
        })
    }

    pub(super) fn latest(&self) -> u64 {
        self.statements.last().map_or(0, Signed::incarnation)
    }

    pub(super) fn learn(self, layout: &Layout) {
        if let Err(error) = record::learn(layout, self.statements, &self.servers) {
            tracing::error!(%error, "cannot keep what another machine says of the cluster's incarnations");
        }
    }
}

/// One JSON document, after which this side of the connection is closed.
pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

pub async fn receive<T: serde::de::DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let mut text = Vec::new();
    stream
        .take(MAX_MESSAGE_BYTES)
        .read_to_end(&mut text)
        .await?;
    Ok(serde_json::from_slice(&text)?)
}

/// None: the machine is away, or of an earlier release.
pub async fn exchange(machine: Server, own: &Message) -> Option<Message> {
    let exchanged = async {
        let mut stream = TcpStream::connect(SocketAddr::new(
            machine.address,
            machine.ports().certificates,
        ))
        .await?;
        send(&mut stream, own).await?;
        receive(&mut stream).await
    };
    tokio::time::timeout(TIMEOUT, exchanged).await.ok()?.ok()
}

/// Whether the caller begins with JSON, as no TLS record does.
pub async fn is_exchange(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await.map(|_| first == *b"{")
}

/// The response comes after what was heard is kept, so that the caller can see that it is.
pub async fn respond(layout: &Layout, mut stream: TcpStream) -> io::Result<()> {
    let message = receive::<Message>(&mut stream).await?;
    if let Some(proof) = &message.asks_for_revocations {
        return revocations::respond(layout, stream, proof).await;
    }
    message.learn(layout);
    send(
        &mut stream,
        &Message::of_this_machine(layout).map_err(io::Error::other)?,
    )
    .await
}
