//! What fills the cache: a full list, then one watch on everything, for as long as the process
//! lives.
//!
//! A lost connection is taken up again behind the last revision that was applied. When the store
//! has compacted past that point, the cache is listed anew and watchers are told that their
//! position is too old.

use std::sync::Arc;
use std::time::Duration;

use apiserver_storage::{Connection, Error, Store};
use bytes::Bytes;
use keelson_grpc::KNOWS_OWN_CHANGES;
use keelson_grpc::etcdserverpb::watch_client::WatchClient;
use keelson_grpc::etcdserverpb::watch_request::RequestUnion;
use keelson_grpc::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use keelson_grpc::mvccpb::event::EventType;
use keelson_process::Backoff;
use keelson_process::health::HealthCheck;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Streaming};

use super::changes::Changes;
use super::{Cache, Snapshot, undecryptable};

/// The key prefix of all API objects in the store.
const ROOT: &str = "/registry/";
/// The exclusive end of the key range under [`ROOT`]: '0' is the character after '/'.
const ROOT_END: &str = "/registry0";
/// The delay before a failed list or watch is retried.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How often the store is asked for a progress notification, so that bookmarks and consistent reads
/// advance while it is idle.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The list of a large store logs its progress after each so many bytes.
const REPORTED_BYTES: usize = 256 << 20;
const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// Why a watch ended.
enum WatchEnd {
    Broken(Error),
    Compacted,
}

/// Keeps the watch cache in sync with the store, under supervision. Calls `ready` after the first
/// complete list.
#[keelson_process::boxed]
pub async fn run(
    cache: Arc<Cache>,
    store: Store,
    check: HealthCheck,
    ready: Box<dyn FnOnce() + Send>,
) {
    let mut ready = Some(ready);
    keelson_process::supervised!("watch-cache", feed(&cache, &store, &check, &mut ready)).await
}

/// Lists and then watches the store for ever, and lists again when the watch cannot resume. It
/// always begins with a list, because a run that panicked may have left a change half applied.
async fn feed(
    cache: &Arc<Cache>,
    store: &Store,
    check: &HealthCheck,
    ready: &mut Option<impl FnOnce()>,
) {
    cache.feed.lock().is_filled = false;
    let mut backoff = BACKOFF;
    loop {
        match fill(cache, store).await {
            Ok(()) => {
                backoff.reset();
                if let Some(ready) = ready.take() {
                    ready();
                }
                let reason = tokio::select! {
                    () = follow(cache, store, check) => "the store has compacted past its position",
                    () = undecryptable::until_one_recovers(cache, store) => "an object can be decrypted again",
                };
                cache.feed.lock().is_filled = false;
                tracing::warn!(reason, "the watch cache relists");
            }
            Err(error) => {
                check.set_failed(error.to_string());
                tracing::warn!(%error, "the watch cache cannot be filled");
                tokio::time::sleep(backoff.fail()).await;
            }
        }
    }
}

/// Replaces the cache's content with a list of all objects at one revision.
async fn fill(cache: &Cache, store: &Store) -> Result<(), Error> {
    let kinds = cache.kinds.load_full();
    let mut snapshots = vec![Snapshot::default(); kinds.all().len()];
    let (mut bytes, mut reported) = (0, 0);
    let revision = store
        .pages_with_prefix(ROOT, 0)
        .for_each(|pair| {
            bytes += pair.value.len();
            if bytes - reported >= REPORTED_BYTES {
                reported = bytes;
                tracing::info!(read_mib = bytes >> 20, "filling the watch cache");
            }
            let Ok(key) = std::str::from_utf8(&pair.key) else {
                return;
            };
            let (found, key) = kinds.find(key);
            for index in found {
                snapshots[*index].take_listed(
                    &kinds.all()[*index],
                    key,
                    &pair.value,
                    pair.mod_revision,
                );
            }
        })
        .await?;
    let mut feed = cache.feed.lock();
    if feed.listings == 0 {
        for (kind_cache, snapshot) in kinds.all().iter().zip(&snapshots) {
            snapshot.require_for_start(&kind_cache.kind)?;
        }
    }
    for (kind_cache, mut snapshot) in kinds.all().iter().zip(snapshots) {
        snapshot.revision = revision;
        // A change that was cached during the list is either in the list, or the watch delivers it
        // again.
        kind_cache.reset(snapshot, revision);
    }
    cache.advance(revision);
    feed.is_filled = true;
    feed.listings += 1;
    Ok(())
}

/// Watches the store and reconnects after errors. Returns when the store has compacted past the
/// cache's revision.
async fn follow(cache: &Cache, store: &Store, check: &HealthCheck) {
    let mut backoff = BACKOFF;
    loop {
        let before = cache.revision();
        match watch(cache, store, check, before).await {
            WatchEnd::Compacted => return,
            WatchEnd::Broken(error) => {
                let revision = cache.revision();
                check.set_failed(error.to_string());
                tracing::warn!(%error, revision, "the store's watch is interrupted");
                if revision > before {
                    backoff.reset();
                }
                tokio::time::sleep(backoff.fail()).await;
            }
        }
    }
}

/// Runs one watch from just past revision `after`, applies its events to the cache, and returns why
/// it ended.
async fn watch(cache: &Cache, store: &Store, check: &HealthCheck, after: i64) -> WatchEnd {
    let Connection { channel, endpoint } = match store.endpoints().connect().await {
        Ok(connection) => connection,
        Err(error) => return WatchEnd::Broken(error),
    };
    let mut left = std::pin::pin!(store.endpoints().left(&endpoint));
    let opened = tokio::select! {
        opened = open(channel, after + 1) => opened,
        () = &mut left => Err(Error::left()),
    };
    let (requests, mut responses) = match opened {
        Ok(stream) => stream,
        Err(error) => {
            store.endpoints().pass_on(&endpoint);
            return WatchEnd::Broken(error);
        }
    };
    cache.tap.resume(after);
    let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        let response = tokio::select! {
            biased;
            response = responses.message() => response,
            () = &mut left => return WatchEnd::Broken(Error::left()),
            _ = progress.tick() => {
                cache.forget();
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                // A full buffer means that a request is under way already.
                let _ = requests.try_send(WatchRequest { request_union: Some(request) });
                continue;
            }
        };
        match response {
            Ok(Some(response)) if response.compact_revision > 0 => return WatchEnd::Compacted,
            Ok(Some(response)) if response.canceled => {
                return WatchEnd::Broken(Error::Lost(format!(
                    "cancelled: {}",
                    response.cancel_reason
                )));
            }
            Ok(Some(mut response)) => {
                if response.created {
                    check.set_ok();
                }
                store.decrypt_events(&mut response).await;
                cache.tap.push(&response);
                apply(cache, response);
            }
            Ok(None) => return WatchEnd::Broken(Error::Lost("the stream ended".to_owned())),
            Err(status) => return WatchEnd::Broken(Error::from_status(&status)),
        }
    }
}

/// The request sender and the response stream of a watch on the store.
pub(super) type WatchCall = (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>);

/// Opens a watch on all API objects in the store, from `start_revision`.
#[keelson_process::boxed]
pub async fn open(channel: Channel, start_revision: i64) -> Result<WatchCall, Error> {
    let (requests, stream) = mpsc::channel(2);
    let create = WatchCreateRequest {
        key: Bytes::from_static(ROOT.as_bytes()),
        range_end: Bytes::from_static(ROOT_END.as_bytes()),
        start_revision,
        progress_notify: true,
        ..Default::default()
    };
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    requests
        .send(create)
        .await
        .map_err(|_| Error::Protocol("the request stream ended before it began"))?;
    let mut client = WatchClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let mut call = Request::new(ReceiverStream::new(stream));
    // Tell the store that this server caches its own writes before the watch delivers them
    // (`own_write.rs`).
    call.metadata_mut()
        .insert(KNOWS_OWN_CHANGES, MetadataValue::from_static("true"));
    let responses = client
        .watch(call)
        .await
        .map_err(|status| Error::from_status(&status))?;
    Ok((requests, responses.into_inner()))
}

/// Applies one watch response to the cache: publishes each kind's snapshot and events, and then
/// advances the revision.
pub fn apply(cache: &Cache, response: WatchResponse) {
    let feed = cache.feed.lock();
    if !feed.is_filled {
        return;
    }
    let before = cache.revision();
    let kinds = cache.kinds.load();
    if response.events.is_empty() {
        // A progress notification means that all events up to its revision were sent. The `created`
        // response does not.
        let reached = response.header.map_or(0, |header| header.revision);
        if !response.created && reached > before {
            cache.advance(reached);
        }
        // A worker that should have notified the watchers may have exited.
        kinds
            .all()
            .iter()
            .for_each(|kind_cache| kind_cache.settle());
        return;
    }
    let mut reached = before;
    let mut changes = Changes::default();
    for event in response.events {
        let Some(pair) = event.kv else { continue };
        reached = reached.max(pair.mod_revision);
        let Ok(key) = std::str::from_utf8(&pair.key) else {
            continue;
        };
        // Skip changes that this process has already cached when it wrote them.
        if pair.mod_revision <= before {
            continue;
        }
        let value = (event.r#type != EventType::Delete as i32).then_some(&*pair.value);
        let (found, key) = kinds.find(key);
        for index in found {
            changes.add(&kinds.all()[*index], key, value, pair.mod_revision);
        }
    }
    changes.publish(cache, reached);
}
