//! An API server does not start beside others whose Secrets it cannot read, or that could not read
//! its own.
//!
//! Each server keeps its [samples](apiserver_storage::encryption::agreement) on its Lease. A server
//! that is alone is not checked: it starts with Secrets whose key is lost, so that they can be
//! replaced.

use std::net::SocketAddr;
use std::time::Duration;

use apiserver_storage::Store;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_process::Shutdown;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

pub(crate) const SAMPLES: &str = "keelson.dev/encryption-samples";
const LEASES: &str = "/registry/leases/kube-system/apiserver-";
const AFTER_LEASES: &str = "/registry/leases/kube-system/apiserver.";
const MAX_SERVERS: i64 = 64;
/// How often the check is tried. During a key rotation, another server's samples or this server's
/// file may be a few seconds behind.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ADVICE: &str = "give this server the same --encryption-provider-config as the others; see docs/tasks/encryption-at-rest.md";

/// The server that runs the check.
#[derive(Clone, Copy)]
enum Server {
    /// An API server that is starting, identified by its advertised address.
    Starting(SocketAddr),
    Joining,
}

enum Failure {
    Store(apiserver_storage::Error),
    Mismatch(String),
}

fn samples_of(annotations: &Value) -> Vec<Bytes> {
    let listed = annotations[SAMPLES]
        .as_str()
        .into_iter()
        .flat_map(|text| text.split(','));
    listed
        .filter_map(|sample| STANDARD.decode(sample).ok())
        .map(Bytes::from)
        .collect()
}

/// For this server's Lease, which has these annotations now.
#[keelson_process::boxed]
pub(crate) async fn annotation(store: &Store, annotations: &Value) -> Option<String> {
    let published = samples_of(annotations);
    let samples = store
        .secret_providers()
        .samples(&published)
        .await
        .unwrap_or(published);
    Some(
        samples
            .iter()
            .map(|sample| STANDARD.encode(sample))
            .collect::<Vec<_>>()
            .join(","),
    )
    .filter(|all| !all.is_empty())
}

/// Before the server serves. It ends the process if the check fails. A KMS plugin that is down may
/// need the API in order to come up, so then the check follows later.
pub async fn at_start(store: &Store, own: SocketAddr, shutdown: &Shutdown) {
    let waits_for_plugin = store.encryption_health().is_err();
    let (store, shutdown) = (store.clone(), shutdown.clone());
    let checked = async move {
        loop {
            if store.encryption_health().is_ok() {
                match repeatedly(&store, Server::Starting(own)).await {
                    Ok(()) => return,
                    Err(Failure::Mismatch(why)) if store.encryption_health().is_ok() => {
                        return shutdown.fail(why);
                    }
                    Err(Failure::Mismatch(_)) => {}
                    Err(Failure::Store(error)) => {
                        tracing::warn!(%error, "cannot compare the encryption with the other servers' yet")
                    }
                }
            }
            if timeout(PAUSE, shutdown.begun()).await.is_ok() {
                return;
            }
        }
    };
    if waits_for_plugin {
        keelson_process::supervision::vital::spawn("encryption-check", checked)
    } else {
        checked.await
    }
}

/// For a server that is about to join. Nothing is written.
pub async fn before_joining(store: &Store) -> Result<(), keelson_process::BoxError> {
    store.encryption_health()?;
    repeatedly(store, Server::Joining)
        .await
        .map_err(|failure| match failure {
            Failure::Store(error) => format!("cannot read the cluster's store: {error}").into(),
            Failure::Mismatch(why) => why.into(),
        })
}

async fn repeatedly(store: &Store, server: Server) -> Result<(), Failure> {
    for _ in 1..ATTEMPTS {
        match check(store, server).await {
            Err(Failure::Mismatch(_)) => sleep(PAUSE).await,
            outcome => return outcome,
        }
    }
    check(store, server).await
}

#[keelson_process::boxed]
async fn check(store: &Store, server: Server) -> Result<(), Failure> {
    let (own, mismatch) = (store.secret_providers(), |what: String| {
        Failure::Mismatch(format!("{what}; {ADVICE}"))
    });
    let request = RangeRequest {
        key: LEASES.into(),
        range_end: AFTER_LEASES.into(),
        limit: MAX_SERVERS,
        ..Default::default()
    };
    let leases = store.range(request).await.map_err(Failure::Store)?.kvs;
    let (mut has_peers, mut has_agreed) = (false, false);
    for lease in leases
        .iter()
        .filter_map(|stored| serde_json::from_slice::<Value>(&stored.value).ok())
    {
        let peer = lease["spec"]["holderIdentity"]
            .as_str()
            .and_then(|holder| holder.parse::<SocketAddr>().ok());
        let Some(peer) =
            peer.filter(|peer| !matches!(server, Server::Starting(own) if own == *peer))
        else {
            continue;
        };
        let samples = samples_of(&lease["metadata"]["annotations"]);
        let outcome = own.agrees_with(&samples).await;
        // The Lease of a server that is away may be outdated, and nobody removes it while no server
        // runs.
        if outcome.is_err()
            && !matches!(
                timeout(CONNECT_TIMEOUT, TcpStream::connect(peer)).await,
                Ok(Ok(_))
            )
        {
            continue;
        }
        outcome.map_err(|why| {
            mismatch(format!(
                "the API server at {peer} encrypts otherwise: {why}"
            ))
        })?;
        (has_peers, has_agreed) = (true, has_agreed || !samples.is_empty());
    }
    let is_joining = matches!(server, Server::Joining);
    // Samples say more than a Secret, whose key all servers may have lost.
    if has_agreed
        || !(is_joining || has_peers || store.is_distributed().await.map_err(Failure::Store)?)
    {
        return Ok(());
    }
    let Some(secret) = store.last_written_secret().await.map_err(Failure::Store)? else {
        return Ok(());
    };
    let name = String::from_utf8_lossy(&secret.key);
    own.can_follow(&secret.key, &secret.value)
        .await
        .map_err(|why| mismatch(format!("{name} was written last, and {why}")))?;
    if is_joining && !own.writes_like(&secret.key, &secret.value).await {
        return Err(mismatch(format!(
            "this server would write with another key than {name} has"
        )));
    }
    Ok(())
}
