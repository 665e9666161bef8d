//! A server that is new, or was away for longer than the store remembers, copies what it lacks from
//! the other servers.

use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::caller::PREFIX;
use apiserver_cluster::reach::own;
use apiserver_registry::user::User;
use bytes::Bytes;
use futures::Stream;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use keelson_objects::status::{GroupResource, StatusError};
use keelson_process::BoxError;
use tokio::time::timeout;

use super::files::timeline::{self, Summary};
use super::files::{self, Archive, NewSegment};
use super::{History, forget};

const TIMEOUT: Duration = Duration::from_secs(30);
/// They end after half an hour.
const ATTEMPTS: u32 = 11;
const SERVERS_POLL: Duration = Duration::from_secs(30);
const MAX_LIST_BYTES: usize = 1 << 20;
const CHUNK: u64 = 256 << 10;

/// Runs until it is dropped.
pub async fn backfill(history: Option<&Arc<History>>, cluster: &Cluster) {
    let Some(history) = history else {
        return std::future::pending().await;
    };
    let own = SocketAddr::new(
        cluster.settings().advertise_address,
        cluster.settings().secure_port,
    );
    let mut known = Vec::new();
    loop {
        // One that returns after a restore has the time before it.
        let has_returned = || {
            apiserver_cluster::reach::servers::published(cluster)
                .iter()
                .any(|server| !known.contains(server))
        };
        while timeout(SERVERS_POLL, history.incomplete.notified())
            .await
            .is_err()
            && !has_returned()
        {}
        known = apiserver_cluster::reach::servers::published(cluster);
        for attempt in 0..ATTEMPTS {
            let mut is_done = true;
            for server in apiserver_cluster::reach::servers::published(cluster)
                .into_iter()
                .filter(|server| *server != own)
            {
                if let Err(error) = copy_from(history, cluster, server).await {
                    tracing::info!(%server, %error, "another server's history cannot be copied");
                    is_done = false;
                }
            }
            let spans = timeline::spans(&history.archive.summaries());
            // A server that has the rest may be starting, too.
            if is_done && timeline::gaps(&spans).next().is_none() {
                break;
            }
            let _ = timeout(
                Duration::from_secs(1 << attempt),
                history.incomplete.notified(),
            )
            .await;
        }
    }
}

async fn copy_from(
    history: &Arc<History>,
    cluster: &Cluster,
    server: SocketAddr,
) -> Result<(), BoxError> {
    let list = Limited::new(get(cluster, server, "").await?, MAX_LIST_BYTES);
    let offered: Vec<Summary> =
        serde_json::from_slice(&timeout(TIMEOUT, list.collect()).await??.to_bytes())?;
    let archive = &history.archive;
    for summary in offered.iter().rev() {
        if summary.until < files::now() - archive.bounds.age
            || !timeline::is_useful(&archive.summaries(), summary)
        {
            continue;
        }
        // Older segments make room for it, and newer ones do not.
        let newer = archive
            .summaries()
            .into_iter()
            .filter(|own| own.start.time > summary.start.time);
        let room = history
            .write(Archive::room)
            .await?
            .saturating_sub(newer.map(|own| own.bytes).sum());
        if summary.bytes > room {
            break;
        }
        let mut body = get(cluster, server, &format!("/{}", summary.start.time)).await?;
        let mut copy = history
            .write(|archive| NewSegment::empty(&archive.directory))
            .await?;
        while let Some(frame) = timeout(TIMEOUT, body.frame()).await? {
            let data = frame?.into_data().unwrap_or_default();
            copy = history
                .write(move |_| copy.write(&data).map(|()| copy))
                .await?;
            if copy.bytes() > room {
                return Err("the file is larger than was announced".into());
            }
        }
        history
            .write(|archive| {
                archive
                    .adopt(copy)
                    .and_then(|()| archive.trim(files::now(), 0))
            })
            .await?;
        forget::apply(history, cluster).await?;
        tracing::info!(%server, since = files::time_text(summary.start.time), "copied a part of the history");
    }
    Ok(())
}

async fn get(cluster: &Cluster, server: SocketAddr, file: &str) -> Result<Incoming, BoxError> {
    timeout(
        TIMEOUT,
        own::get_from_server(cluster, server, &format!("{PREFIX}history/files{file}")),
    )
    .await?
}

fn require_server(user: &User) -> Result<(), StatusError> {
    match own::is_server(user) {
        true => Ok(()),
        false => Err(StatusError::forbidden(
            &GroupResource::new("", "history"),
            "",
            "its files are for API servers",
        )),
    }
}

/// `GET history/files`. What is in memory is written first, so that a copy reaches up to the other
/// server's own beginning.
pub async fn list(
    history: &Arc<History>,
    cluster: &Cluster,
    user: &User,
) -> Result<Vec<Summary>, StatusError> {
    require_server(user)?;
    history
        .reached(cluster.cache().revision())
        .await
        .map_err(StatusError::service_unavailable)?;
    history
        .write(Archive::flush)
        .await
        .map_err(StatusError::internal)?;
    Ok(history.archive.summaries())
}

/// `GET history/files/START`.
pub fn file(
    history: &History,
    user: &User,
    start: &str,
) -> Result<impl Stream<Item = std::io::Result<Bytes>> + use<>, StatusError> {
    require_server(user)?;
    let found = start
        .parse()
        .ok()
        .and_then(|start| history.archive.file(start));
    let (file, length) = found.ok_or_else(StatusError::no_such_resource)?;
    Ok(futures::stream::try_unfold(0, move |offset| {
        let (file, mut chunk) = (file.clone(), vec![0; CHUNK.min(length - offset) as usize]);
        async move {
            let chunk = keelson_process::spawn_blocking(move || {
                file.read_exact_at(&mut chunk, offset).map(|()| chunk)
            });
            let chunk = Bytes::from(chunk.await??);
            Ok((!chunk.is_empty()).then(|| (chunk.clone(), offset + chunk.len() as u64)))
        }
    }))
}
