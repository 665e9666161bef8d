//! The messages of a join: one line of JSON goes each way, over TLS.
//!
//! It is not gRPC over mutual TLS, because the machine has no identity yet and knows the CA only by
//! its hash.

use std::time::Duration;

use keelson_machine::cluster::{Member, Networking, Ranges, Server};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use super::shared;
use crate::incarnation::Signed;

/// The version of the two messages.
pub const PROTOCOL: u32 = 3;
/// Longer than any message is.
const MAX_MESSAGE_BYTES: u64 = 64 << 10;
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Why a machine is sent away, and what its administrator can do.
pub(super) type Rejection = (String, String);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reply {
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
pub struct Welcome {
    /// The server's version, which shows that it has checked the machine's. 0.7.0 sends none.
    pub release: Option<String>,
    /// The machine's certificate, in PEM like the CA's.
    pub certificate: String,
    pub authority: String,
    /// The gRPC listener of the API server.
    pub api: String,
    pub cluster_dns: std::net::IpAddr,
    /// None: the usual one.
    #[serde(default)]
    pub cluster_domain: Option<String>,
    #[serde(default)]
    pub ranges: Ranges,
    #[serde(default)]
    pub networking: Networking,
    /// A worker behind NAT has this address in the cluster.
    #[serde(default)]
    pub overlay_address: Option<std::net::IpAddr>,
    /// The one that sends this comes first.
    #[serde(default)]
    pub servers: Vec<Server>,
    /// For the token of a server alone.
    pub server: Option<ForServer>,
    /// For the token of a witness alone.
    #[serde(default)]
    pub witness: Option<ForWitness>,
    #[serde(default)]
    pub cluster_id: Option<String>,
    #[serde(default)]
    pub incarnation: u64,
    #[serde(default)]
    pub statements: Vec<Signed>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ForServer {
    pub keys: shared::Keys,
    /// The current members of the store.
    pub members: Vec<Member>,
    #[serde(default)]
    pub tls_sans: Vec<String>,
    #[serde(default)]
    pub virtual_ip: Option<std::net::IpAddr>,
    /// The machine's member is still in the store.
    #[serde(default)]
    pub has_member: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ForWitness {
    /// The servers' members of the store.
    pub members: Vec<Member>,
    /// The machine's member is still in the store.
    pub has_member: bool,
}

pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> std::io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

pub async fn receive<T: for<'de> Deserialize<'de>>(
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MAX_MESSAGE_BYTES))
        .read_until(b'\n', &mut line)
        .await?;
    Ok(serde_json::from_slice(&line)?)
}
