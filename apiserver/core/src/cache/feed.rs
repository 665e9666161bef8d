//! What fills the cache: a full list, then one watch on everything, for as long as the process lives.
//!
//! A lost connection is taken up again behind the last revision that was applied. When the store has compacted past
//! that point, the cache is listed anew and watchers are told that their position is too old.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use keelson_process::Backoff;
use keelson_process::health::HealthCheck;
use keelson_wire::{
    KNOWS_OWN_CHANGES,
    etcdserverpb::{
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    mvccpb::event::EventType,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming, metadata::MetadataValue, transport::Channel};

use super::{Cache, Snapshot, changes::Changes, pages, undecryptable};
use crate::storage::{Connection, Error, Store};

const ROOT: &str = "/registry/";
/// '0' is the character after '/'.
const ROOT_END: &str = "/registry0";
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How often the store is asked how far it is when nothing happens, so that bookmarks and consistent reads get on.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
const MESSAGE_LIMIT: usize = 256 << 20;

/// Why a watch ended.
enum End {
    Broken(Error),
    Compacted,
}

pub(super) async fn run(cache: Arc<Cache>, store: Store, check: HealthCheck, ready: impl FnOnce()) {
    let mut ready = Some(ready);
    keelson_process::supervised!("watch-cache", feed(&cache, &store, &check, &mut ready)).await
}

/// Begins with a list, since a life before it may have left a change half applied.
async fn feed(cache: &Arc<Cache>, store: &Store, check: &HealthCheck, ready: &mut Option<impl FnOnce()>) {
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

/// Lists everything at one revision.
async fn fill(cache: &Cache, store: &Store) -> Result<(), Error> {
    let kinds = cache.kinds.load_full();
    let mut snapshots = vec![Snapshot::default(); kinds.all().len()];
    let revision = pages::read(store, ROOT, 0, |pair| {
        let Ok(key) = std::str::from_utf8(&pair.key) else { return };
        let (found, key) = kinds.find(key);
        for index in found {
            snapshots[*index].take_listed(&kinds.all()[*index], key, &pair.value, pair.mod_revision);
        }
    })
    .await?;
    let mut feed = cache.feed.lock();
    if feed.listings == 0 {
        kinds
            .all()
            .iter()
            .zip(&snapshots)
            .try_for_each(|(kind_cache, snapshot)| snapshot.require_for_start(&kind_cache.kind))?;
    }
    for (kind_cache, mut snapshot) in kinds.all().iter().zip(snapshots) {
        snapshot.revision = revision;
        // Whatever came meanwhile is in the list, or comes again.
        kind_cache.reset(snapshot, revision);
    }
    cache.advance(revision);
    feed.is_filled = true;
    feed.listings += 1;
    Ok(())
}

/// Follows the store until it has compacted past our position.
async fn follow(cache: &Cache, store: &Store, check: &HealthCheck) {
    let mut backoff = BACKOFF;
    loop {
        let before = cache.revision();
        match watch(cache, store, check, before).await {
            End::Compacted => return,
            End::Broken(error) => {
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

async fn watch(cache: &Cache, store: &Store, check: &HealthCheck, after: i64) -> End {
    let Connection { channel, endpoint } = match store.endpoints().connect().await {
        Ok(connection) => connection,
        Err(error) => return End::Broken(error),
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
            return End::Broken(error);
        }
    };
    cache.tap.resume(after);
    let mut progress = tokio::time::interval(PROGRESS_EVERY);
    loop {
        let response = tokio::select! {
            biased;
            response = responses.message() => response,
            () = &mut left => return End::Broken(Error::left()),
            _ = progress.tick() => {
                cache.forget();
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                // A full buffer means that a request is under way already.
                let _ = requests.try_send(WatchRequest { request_union: Some(request) });
                continue;
            }
        };
        match response {
            Ok(Some(response)) if response.compact_revision > 0 => return End::Compacted,
            Ok(Some(response)) if response.canceled => {
                return End::Broken(Error::Lost(format!("cancelled: {}", response.cancel_reason)));
            }
            Ok(Some(mut response)) => {
                if response.created {
                    check.set_ok();
                }
                store.decrypt_events(&mut response).await;
                cache.tap.push(&response);
                apply(cache, response);
            }
            Ok(None) => return End::Broken(Error::Lost("the stream ended".to_owned())),
            Err(status) => return End::Broken(Error::from_status(&status)),
        }
    }
}

pub(super) type WatchCall = (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>);

pub(super) async fn open(channel: Channel, start_revision: i64) -> Result<WatchCall, Error> {
    let (requests, stream) = mpsc::channel(2);
    let create = WatchCreateRequest {
        key: Bytes::from_static(ROOT.as_bytes()),
        range_end: Bytes::from_static(ROOT_END.as_bytes()),
        start_revision,
        progress_notify: true,
        ..Default::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    requests.send(create).await.map_err(|_| Error::Protocol("the request stream ended before it began"))?;
    let mut client = WatchClient::new(channel).max_decoding_message_size(MESSAGE_LIMIT);
    let mut call = Request::new(ReceiverStream::new(stream));
    // They are in the cache before (`own_write.rs`).
    call.metadata_mut().insert(KNOWS_OWN_CHANGES, MetadataValue::from_static("true"));
    let responses = client.watch(call).await.map_err(|status| Error::from_status(&status))?;
    Ok((requests, responses.into_inner()))
}

/// Makes one response of the watch visible: snapshots and events of every kind in it, then the revision.
pub(super) fn apply(cache: &Cache, response: WatchResponse) {
    let feed = cache.feed.lock();
    if !feed.is_filled {
        return;
    }
    let before = cache.revision();
    let kinds = cache.kinds.load();
    if response.events.is_empty() {
        // Progress: everything up to the header's revision was sent. (The response to the create says less.)
        let reached = response.header.map_or(0, |header| header.revision);
        if !response.created && reached > before {
            cache.advance(reached);
        }
        // A worker that should have told them may have ended.
        kinds.all().iter().for_each(|kind_cache| kind_cache.settle());
        return;
    }
    let mut reached = before;
    let mut changes = Changes::default();
    for event in response.events {
        let Some(pair) = event.kv else { continue };
        reached = reached.max(pair.mod_revision);
        let Ok(key) = std::str::from_utf8(&pair.key) else { continue };
        // What a write of this process has shown already is passed over.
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
