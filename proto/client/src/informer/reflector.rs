//! The task that keeps a cache equal to the server's state: one watch, resumed after every break.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keelson_grpc::api::watch_event::Type;
use keelson_grpc::api::{self as wire};
use keelson_process::{Backoff, Shutdown, supervised};
use rand::RngExt;
use tokio::sync::watch;

use super::cache::{Cache, Change, Objects};
use super::freshness::Progress;
use super::held::{Held, hold};
use super::saved::Saved;
use super::unreadable::{Identity, Unreadable};
use crate::watch::{decode, object};
use crate::{Cached, Client, Error, ObjectKey, WatchEvent, WatchOptions};

/// The delay before a failed watch is opened again.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// A stream that delivers nothing for this long, not even a bookmark, is considered dead.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout of a watch that is opened to get a bookmark. Such a short watch gets one as soon as
/// it has caught up.
const BOOKMARK_WATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// A stream's receive buffer keeps the size of its largest message. After a larger one than this,
/// the watch is opened again at its next bookmark, which frees the buffer. A process may have
/// hundreds of watches.
const MAX_KEPT_BUFFER_BYTES: usize = 64 << 10;

/// Where the next watch starts.
enum Position {
    /// The watch must begin with the full state: the cache is new, or its resourceVersion has
    /// expired.
    Start,
    /// Everything up to this version is in the cache.
    After(String),
}

/// Why a watch ended.
enum Ending {
    /// The server closed the stream normally, or the client did to free its buffer.
    Closed,
    /// The server no longer has the history after the position.
    Expired,
    Failed(Error),
    /// Nothing arrived within [`SILENCE_TIMEOUT`].
    Silent,
    /// A caller waits for a revision that only a bookmark may bring.
    BookmarkWanted,
    Stopped,
}

/// The objects of an initial list that is still arriving.
#[derive(Default)]
struct Initial {
    objects: Objects,
    unreadable: HashSet<ObjectKey>,
}

impl Initial {
    /// Adds, replaces or removes an object, which is then no longer unreadable.
    fn apply(&mut self, change: Change) {
        match change {
            Change::Applied(object) => {
                self.unreadable.remove(&object.key());
                self.objects.insert(object.key(), object);
            }
            Change::Deleted(object) => {
                self.unreadable.remove(&object.key());
                self.objects.remove(&object.key());
            }
        }
    }
}

/// Decodes an object's JSON and trims it for the cache.
type Decoder = Arc<dyn Fn(&Bytes) -> Result<Held, Error> + Send + Sync>;

/// Returns a decoder for `K` that removes `managedFields` and applies `transform`.
pub(super) fn read<K: Cached>(transform: Option<fn(&mut K)>) -> Decoder {
    Arc::new(move |json| {
        let mut object: K = object(json)?;
        object.slim();
        if let Some(transform) = transform {
            transform(&mut object);
        }
        Ok(hold(object, json.len()))
    })
}

/// Watches one resource, and applies its events to an informer's cache.
pub(super) struct Reflector {
    pub client: Client,
    pub target: wire::Target,
    pub label_selector: String,
    pub field_selector: String,
    pub view: &'static str,
    pub read: Decoder,
    pub cache: Arc<Cache>,
    pub progress: Arc<Progress>,
    pub synced: Arc<watch::Sender<bool>>,
    pub unreadable: Arc<Unreadable>,
    pub shutdown: Shutdown,
}

impl Reflector {
    /// Spawns the reflector, which runs until shutdown. After a panic, for instance in an index
    /// function, it lists again.
    pub(super) fn start(self) {
        keelson_process::spawn(async move {
            supervised!(format!("informer/{}", self.resource()), self.run()).await;
            self.cache.close();
        });
    }

    fn resource(&self) -> &str {
        &self.target.resource
    }

    /// Follows the server until shutdown, and keeps a copy in the offline cache if the client has
    /// one.
    async fn run(&self) {
        let wire::Target {
            group,
            version,
            resource,
            namespace,
            ..
        } = &self.target;
        let identity = [
            group,
            version,
            namespace,
            &self.label_selector,
            &self.field_selector,
            self.view,
        ];
        let saved = self
            .client
            .offline_folder(resource, &identity)
            .map(|folder| Box::new(Saved::new(folder)));
        let copying = async {
            let saved = saved.as_deref()?;
            Some(Box::pin(async { tokio::join!(saved.write(), self.restore(saved)) }).await)
        };
        tokio::select! {
            biased;
            () = self.follow(saved.as_deref()) => {}
            Some(_) = copying => {}
        }
    }

    /// Fills the cache from the saved copy, if the process is offline before the first list has
    /// arrived.
    async fn restore(&self, saved: &Saved) {
        let mut synced = self.synced.subscribe();
        let loaded = tokio::select! {
            biased;
            _ = synced.wait_for(|synced| *synced) => return,
            loaded = saved.load(self.resource()) => loaded,
        };
        match loaded {
            Ok(_) if *self.synced.borrow() => {}
            Ok(events) => {
                let mut initial = Some(Initial::default());
                self.handle_batch(events, &mut Position::Start, &mut initial);
                self.finish_list(&mut initial);
            }
            Err(error) => {
                let (resource, selector) = (self.resource(), &self.field_selector);
                tracing::error!(resource, selector, %error, "the offline cache has no usable copy; waiting for a server");
            }
        }
    }

    fn finish_list(&self, initial: &mut Option<Initial>) {
        if let Some(Initial {
            objects,
            unreadable,
        }) = initial.take()
        {
            self.cache.replace(objects);
            self.unreadable.keys.send_replace(unreadable);
            self.synced.send_replace(true);
        }
    }

    /// Opens one watch after another until shutdown, with back-off after failures and a new list
    /// after expiry.
    async fn follow(&self, saved: Option<&Saved>) {
        let mut position = Position::Start;
        let mut backoff = BACKOFF;
        let mut timeout = None;
        loop {
            let mut progressed = false;
            let ending = self
                .watch_once(&mut position, timeout.take(), saved, &mut progressed)
                .await;
            if progressed {
                backoff.reset();
            }
            match ending {
                Ending::Stopped => return,
                Ending::BookmarkWanted => {
                    timeout = Some(BOOKMARK_WATCH_TIMEOUT);
                    continue;
                }
                Ending::Closed if progressed => continue,
                Ending::Closed | Ending::Silent => {}
                Ending::Expired => {
                    tracing::info!(
                        resource = self.resource(),
                        "watch expired, reading the present state again"
                    );
                    position = Position::Start;
                }
                Ending::Failed(error) => {
                    tracing::warn!(resource = self.resource(), %error, "watch failed, trying again");
                }
            }
            let jittered = backoff.fail().mul_f64(rand::rng().random_range(0.5..1.0));
            tokio::select! {
                () = tokio::time::sleep(jittered) => {}
                () = self.shutdown.begun() => return,
            }
        }
    }

    /// Runs one watch from `position`, which it advances, and returns why it ended. Sets
    /// `progressed` if any event arrived.
    async fn watch_once(
        &self,
        position: &mut Position,
        timeout: Option<Duration>,
        saved: Option<&Saved>,
        progressed: &mut bool,
    ) -> Ending {
        let (resource_version, send_initial_events) = match position {
            Position::Start => (String::new(), true),
            Position::After(version) => (version.clone(), false),
        };
        let options = WatchOptions {
            label_selector: self.label_selector.clone(),
            field_selector: self.field_selector.clone(),
            resource_version,
            send_initial_events,
            timeout,
        };
        let opened = tokio::select! {
            opened = self.client.watch(self.target.clone(), &options, Some(self.view)) => opened,
            () = self.shutdown.begun() => return Ending::Stopped,
        };
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(error) if error.is_expired() => return Ending::Expired,
            Err(error) => return Ending::Failed(error),
        };
        let mut initial = send_initial_events.then(Initial::default);
        if let Some(saved) = saved.filter(|_| send_initial_events) {
            saved.begin_list();
        }
        // These futures are reused across batches, because registering them again costs more than
        // decoding a small object.
        let (mut silence, mut stopped) = (
            pin!(tokio::time::sleep(SILENCE_TIMEOUT)),
            pin!(self.shutdown.begun()),
        );
        let mut has_large_buffer = false;
        loop {
            // A watch that was opened to get a bookmark is not reopened before it has delivered
            // something.
            let may_reopen = initial.is_none() && (timeout.is_none() || *progressed);
            let batch = tokio::select! {
                batch = stream.batch() => batch,
                () = &mut silence => return Ending::Silent,
                () = self.progress.bookmark_wanted.notified(), if may_reopen => return Ending::BookmarkWanted,
                () = &mut stopped => return Ending::Stopped,
            };
            let batch = match batch {
                Ok(None) => return Ending::Closed,
                Err(error) => return Ending::Failed(error),
                Ok(Some(batch)) => batch,
            };
            silence
                .as_mut()
                .reset(tokio::time::Instant::now() + SILENCE_TIMEOUT);
            *progressed = true;
            if let Some(saved) = saved {
                saved.record(&batch);
                // A node selects its own pods and volumes, and must not forget at a power cut what
                // it has done about them. The changes of the whole cluster are too many to wait
                // for.
                if !(self.label_selector.is_empty() && self.field_selector.is_empty()) {
                    saved.written().await;
                }
            }
            has_large_buffer |=
                batch.iter().map(|event| event.object.len()).sum::<usize>() > MAX_KEPT_BUFFER_BYTES;
            // The bookmark that ends the initial list is as old as the list, and the server may not
            // resume from there.
            let is_current = initial.is_none()
                && batch
                    .last()
                    .is_some_and(|event| event.r#type() == Type::Bookmark);
            if let Some(ending) = self.handle_batch(batch, position, &mut initial) {
                return ending;
            }
            if has_large_buffer && is_current {
                return Ending::Closed;
            }
        }
    }

    /// Applies events to the cache, or collects them in `initial` during the initial list, and
    /// advances `position`. Returns why the watch ends if the batch has an ERROR event.
    fn handle_batch(
        &self,
        batch: Vec<wire::WatchEvent>,
        position: &mut Position,
        initial: &mut Option<Initial>,
    ) -> Option<Ending> {
        let mut changes = Vec::with_capacity(batch.len());
        let mut ending = None;
        for event in batch {
            let change = match decode(&event, &*self.read).transpose() {
                None => continue,
                Some(Ok(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                    Change::Applied(object)
                }
                Some(Ok(WatchEvent::Deleted(object))) => Change::Deleted(object),
                Some(Ok(WatchEvent::Bookmark {
                    resource_version,
                    initial_end,
                })) => {
                    if initial_end {
                        self.finish_list(initial);
                    }
                    if initial.is_none() && !resource_version.is_empty() {
                        *position = Position::After(resource_version);
                    }
                    continue;
                }
                Some(Ok(WatchEvent::Error(status))) => {
                    let error = Error::Api(status);
                    ending = Some(if error.is_expired() {
                        Ending::Expired
                    } else {
                        Ending::Failed(error)
                    });
                    break;
                }
                Some(Err(error)) => {
                    let Some(object) = Identity::of(&event.object) else {
                        tracing::error!(resource = self.resource(), %error, "a watch event cannot be read");
                        continue;
                    };
                    // The pending changes may include this object's last readable state.
                    self.apply(std::mem::take(&mut changes));
                    self.handle_unreadable(&object, event.r#type(), &error, initial.as_mut());
                    if let (None, Some(version)) = (&initial, object.reference.resource_version) {
                        *position = Position::After(version);
                    }
                    continue;
                }
            };
            match initial {
                Some(initial) => initial.apply(change),
                None => {
                    let (Change::Applied(object) | Change::Deleted(object)) = &change;
                    *position = Position::After(object.resource_version().to_owned());
                    changes.push(change);
                }
            }
        }
        self.apply(changes);
        if let Position::After(version) = position {
            self.progress
                .revision
                .send_replace(version.parse().unwrap_or_default());
        }
        ending
    }

    /// Applies changes to the cache, and removes their objects from the unreadable set.
    fn apply(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let mut readable = Vec::new();
        if !self.unreadable.is_empty() {
            readable.extend(
                changes
                    .iter()
                    .map(|(Change::Applied(object) | Change::Deleted(object))| object.key()),
            );
        }
        self.cache.apply(changes);
        readable.iter().for_each(|key| self.unreadable.forget(key));
    }

    /// Handles an event whose object cannot be decoded. A deletion removes the object. Any other
    /// event is reported, and the object's last readable state stays in the cache.
    fn handle_unreadable(
        &self,
        object: &Identity,
        change: Type,
        error: &Error,
        initial: Option<&mut Initial>,
    ) {
        let (key, last) = (&object.key, self.cache.get(&object.key));
        if change == Type::Deleted {
            match initial {
                Some(initial) => {
                    initial.objects.remove(key);
                    initial.unreadable.remove(key);
                }
                None => self
                    .cache
                    .apply(last.map(Change::Deleted).into_iter().collect()),
            }
            return self.unreadable.forget(key);
        }
        tracing::error!(resource = self.resource(), %key, %error, "an object cannot be read; its last state stays in use");
        self.unreadable
            .note(object, error, &self.client, &self.shutdown);
        if let Some(initial) = initial {
            initial.unreadable.insert(key.clone());
            let last = last.filter(|last| object.reference.uid.as_deref() == Some(last.uid()));
            initial.objects.extend(last.map(|last| (key.clone(), last)));
        }
    }
}
