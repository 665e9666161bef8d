//! A restore asks the servers that still run for their lists of revoked certificates, before it
//! supersedes them.
//!
//! The request is an [`exchange`](super::exchange), because the store of a single server listens
//! only on loopback. Both sides have the cluster's sealing secret, also after a rotation of the CA.
//! The request proves that, and the response is sealed with it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use keelson_machine::cluster::{Layout, Server, url};
use keelson_machine::files::seal;
use keelson_machine::store::{Access, key};
use keelson_process::identity::revocation::{Entry, STORE_KEY};
use keelson_terminal::{Error, Result, in_time};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::keys;

const READ: &str = "read the list of revoked certificates";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The list is one value of the store, which is smaller than this.
const MAX_RESPONSE_BYTES: u64 = 4 << 20;

/// Whoever overhears the proof can only get the sealed list again.
fn proof(secret: &str) -> String {
    hex::encode(Sha256::digest(format!(
        "a request for the revoked certificates\0{}",
        secret.trim()
    )))
}

/// Returns the list of a server or witness that runs. `backup` has the keys, and `incarnation` is
/// the latest one that is known.
pub async fn revocations_of(
    server: Server,
    backup: &Layout,
    incarnation: u64,
) -> Result<Vec<Entry>> {
    let secret = keys::sealing_secret(backup)?;
    if let Ok(entries) = in_time("ask its supervisor", TIMEOUT, ask(server, &secret)).await {
        return Ok(entries);
    }
    // The supervisor may hang, be of an earlier release, or be a witness's, which lacks the secret.
    // The store is open to other machines if the cluster has several servers.
    let access = Access::with_authority(
        backup,
        vec![url(server.address, server.ports().store_client)],
        incarnation,
    )?;
    serde_json::from_slice(&stored_list(&access).await?).map_err(|error| Error::tried(READ, error))
}

/// Returns the list as JSON. The read needs no quorum.
async fn stored_list(access: &Access) -> Result<Vec<u8>> {
    Ok(key::get_from(access, STORE_KEY, READ, true)
        .await?
        .map_or_else(|| b"[]".to_vec(), |(json, _)| json))
}

async fn ask(server: Server, secret: &str) -> io::Result<Vec<Entry>> {
    let mut stream =
        TcpStream::connect(SocketAddr::new(server.address, server.ports().certificates)).await?;
    stream
        .write_all(
            json!({"asks_for_revocations": proof(secret)})
                .to_string()
                .as_bytes(),
        )
        .await?;
    stream.shutdown().await?;
    let (mut sealed, mut json) = (Vec::new(), Vec::new());
    stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_end(&mut sealed)
        .await?;
    seal::open(&sealed[..], &mut json, secret.trim())?;
    Ok(serde_json::from_slice(&json)?)
}

/// Sends this server's list to a caller who has given the right proof.
pub(super) async fn respond(
    layout: &Layout,
    mut stream: TcpStream,
    given_proof: &str,
) -> io::Result<()> {
    let sealed_list = async {
        let secret = keys::sealing_secret(layout)?;
        // The hashes are compared, so that the time of the comparison tells nothing about the
        // proof.
        if Sha256::digest(given_proof) != Sha256::digest(proof(&secret)) {
            return Err(Error::new("the caller does not have the cluster's secret"));
        }
        let access = Access::own(layout)?;
        let (json, mut sealed) = (stored_list(&access).await?, Vec::new());
        seal::seal(&json[..], &mut sealed, secret.trim(), 1)
            .map_err(|error| Error::tried("seal the list", error))?;
        Ok(sealed)
    };
    stream
        .write_all(&sealed_list.await.map_err(io::Error::other)?)
        .await?;
    stream.shutdown().await
}
