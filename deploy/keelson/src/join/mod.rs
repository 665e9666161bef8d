//! How another machine becomes a node of the cluster.
//!
//! A token names the cluster's CA, so the machine knows whom it speaks to, and lets it ask once for an identity. It makes its key
//! itself and sends a signing request: no key of a machine travels. A server also gets the keys that the cluster's servers share
//! ([`shared`]). One line of JSON goes each way, over TLS.
//!
//! It is not gRPC over mutual TLS, because the machine has no identity yet and knows the CA only by its hash.

mod asking;
mod encryption;
mod joiner;
mod line;
mod listener;
mod pinned;
mod reach;
mod returning;
mod shared;
mod token;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::cluster::Member;
use crate::incarnation::Signed;
use crate::networking::Networking;
use crate::ranges::Ranges;
use crate::servers::Server;

pub use joiner::{Options, join};
use line::Request;
pub use listener::serve;
pub use token::{TokenAction, act};

/// The version of the two messages.
const PROTOCOL: u32 = 3;
/// Longer than any message is.
const LONGEST: u64 = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Reply {
    Welcome(Box<Welcome>),
    Refused {
        why: String,
        what_to_do: String,
    },
    /// Only to a machine that has named its cluster.
    OtherCluster,
}

/// What a machine needs to know of its cluster.
#[derive(Debug, Serialize, Deserialize)]
struct Welcome {
    /// In PEM, as the CA's.
    certificate: String,
    authority: String,
    /// The gRPC listener of the API server.
    api: String,
    cluster_dns: std::net::IpAddr,
    /// None: the usual one.
    #[serde(default)]
    cluster_domain: Option<String>,
    #[serde(default)]
    ranges: Ranges,
    #[serde(default)]
    networking: Networking,
    /// The one that answers first.
    #[serde(default)]
    servers: Vec<Server>,
    /// For the token of a server alone.
    server: Option<ForServer>,
    #[serde(default)]
    cluster_id: Option<String>,
    #[serde(default)]
    incarnation: u64,
    #[serde(default)]
    statements: Vec<Signed>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ForServer {
    keys: shared::Keys,
    /// Of the store, as it is now.
    members: Vec<Member>,
    #[serde(default)]
    tls_sans: Vec<String>,
    #[serde(default)]
    virtual_ip: Option<std::net::IpAddr>,
    /// The machine's member is still in the store.
    #[serde(default)]
    has_member: bool,
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> std::io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

async fn receive<T: for<'de> Deserialize<'de>>(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(LONGEST)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}
