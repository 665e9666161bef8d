//! The task that keeps a cache equal to the server's state: one watch, resumed after every break.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keelson_process::Backoff;
use keelson_process::{Shutdown, supervised};
use keelson_wire::api::{self as wire, watch_event::Type};
use rand::Rng;
use tokio::sync::watch;

use super::cache::{Cache, Change, Objects};
use super::freshness::Progress;
use super::held::{Held, hold};
use super::unreadable::{Identity, Unreadable};
use crate::watch::{decode, object};
use crate::{Cached, Client, Error, ObjectKey, WatchEvent, WatchOptions};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// A stream without even a bookmark for this long is taken for dead.
const SILENCE: Duration = Duration::from_secs(300);
/// A watch of this length gets a bookmark as soon as it has caught up; from servers of earlier releases, at its end.
const FOR_A_BOOKMARK: Duration = Duration::from_secs(1);

/// From where the next watch goes on.
enum Position {
    /// Nothing is known, or the server has forgotten the position: the present state first.
    Start,
    /// Everything up to this version is in the cache.
    After(String),
}

/// Why a watch ended.
enum Ending {
    /// The server ended it in order.
    Closed,
    /// The server no longer has the history after the position.
    Expired,
    Failed(Error),
    Silent,
    /// Somebody waits for a revision that no event may bring.
    BookmarkWanted,
    Stopped,
}

/// The present state, while it is incomplete.
#[derive(Default)]
struct Initial {
    objects: Objects,
    unreadable: HashSet<ObjectKey>,
}

/// Reads an object and takes out what nobody here reads.
type Read = Arc<dyn Fn(&Bytes) -> Result<Held, Error> + Send + Sync>;

pub(super) fn read<K: Cached>(transform: Option<fn(&mut K)>) -> Read {
    Arc::new(move |json| {
        let mut object: K = object(json)?;
        object.slim();
        if let Some(transform) = transform {
            transform(&mut object);
        }
        Ok(hold(Arc::new(object)))
    })
}

pub(super) struct Reflector {
    pub client: Client,
    pub target: wire::Target,
    pub label_selector: String,
    pub field_selector: String,
    pub read: Read,
    pub cache: Arc<Cache>,
    pub progress: Arc<Progress>,
    pub synced: Arc<watch::Sender<bool>>,
    pub unreadable: Arc<Unreadable>,
    pub shutdown: Shutdown,
}

impl Reflector {
    /// Runs until the shutdown. A panic (in an index function, say) starts it anew from the present state.
    pub(super) fn start(self) {
        keelson_process::spawn(async move {
            supervised!(format!("informer/{}", self.resource()), self.run()).await;
            self.cache.close();
        });
    }

    fn resource(&self) -> &str {
        &self.target.resource
    }

    async fn run(&self) {
        let mut position = Position::Start;
        let mut backoff = BACKOFF;
        let mut timeout = None;
        loop {
            let mut progressed = false;
            let ending = self.follow(&mut position, timeout.take(), &mut progressed).await;
            if progressed {
                backoff.reset();
            }
            match ending {
                Ending::Stopped => return,
                Ending::BookmarkWanted => {
                    timeout = Some(FOR_A_BOOKMARK);
                    continue;
                }
                Ending::Closed if progressed => continue,
                Ending::Closed | Ending::Silent => {}
                Ending::Expired => {
                    tracing::info!(resource = self.resource(), "watch expired, reading the present state again");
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

    /// One watch from `position` to its end.
    async fn follow(&self, position: &mut Position, timeout: Option<Duration>, progressed: &mut bool) -> Ending {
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
            opened = self.client.watch(self.target.clone(), &options) => opened,
            () = self.shutdown.begun() => return Ending::Stopped,
        };
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(error) if error.is_expired() => return Ending::Expired,
            Err(error) => return Ending::Failed(error),
        };
        let mut initial = send_initial_events.then(Initial::default);
        // These stay from batch to batch: to register them anew costs more than to read a small object.
        let (mut silence, mut stopped) = (pin!(tokio::time::sleep(SILENCE)), pin!(self.shutdown.begun()));
        loop {
            // A watch that was opened for a bookmark is left to bring it.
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
            silence.as_mut().reset(tokio::time::Instant::now() + SILENCE);
            *progressed = true;
            if let Some(ending) = self.take(batch, position, &mut initial) {
                return ending;
            }
        }
    }

    /// Takes events into the cache, or into the initial state while that is incomplete.
    fn take(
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
                Some(Ok(WatchEvent::Added(object) | WatchEvent::Modified(object))) => Change::Applied(object),
                Some(Ok(WatchEvent::Deleted(object))) => Change::Deleted(object),
                Some(Ok(WatchEvent::Bookmark { resource_version, initial_end })) => {
                    if initial_end && let Some(Initial { objects, unreadable }) = initial.take() {
                        self.cache.replace(objects);
                        self.unreadable.keys.send_replace(unreadable);
                        self.synced.send_replace(true);
                    }
                    if initial.is_none() && !resource_version.is_empty() {
                        *position = Position::After(resource_version);
                    }
                    continue;
                }
                Some(Ok(WatchEvent::Error(status))) => {
                    let error = Error::Api(status);
                    ending = Some(if error.is_expired() { Ending::Expired } else { Ending::Failed(error) });
                    break;
                }
                Some(Err(error)) => {
                    let Some(object) = Identity::of(&event.object) else {
                        tracing::error!(resource = self.resource(), %error, "a watch event cannot be read");
                        continue;
                    };
                    // Its last readable state may be among them.
                    self.apply(std::mem::take(&mut changes));
                    self.take_unreadable(&object, event.r#type(), &error, initial.as_mut());
                    if let (None, Some(version)) = (&initial, object.reference.resource_version) {
                        *position = Position::After(version);
                    }
                    continue;
                }
            };
            match (initial.as_mut(), change) {
                (Some(initial), Change::Applied(object)) => {
                    initial.unreadable.remove(&object.key());
                    initial.objects.insert(object.key(), object);
                }
                (Some(initial), Change::Deleted(object)) => {
                    initial.unreadable.remove(&object.key());
                    initial.objects.remove(&object.key());
                }
                (None, change) => {
                    let (Change::Applied(object) | Change::Deleted(object)) = &change;
                    *position = Position::After(object.resource_version().to_owned());
                    changes.push(change);
                }
            }
        }
        self.apply(changes);
        if let Position::After(version) = position {
            self.progress.revision.send_replace(version.parse().unwrap_or_default());
        }
        ending
    }

    fn apply(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let mut readable = Vec::new();
        if !self.unreadable.is_empty() {
            readable.extend(changes.iter().map(|(Change::Applied(object) | Change::Deleted(object))| object.key()));
        }
        self.cache.apply(changes);
        readable.iter().for_each(|key| self.unreadable.forget(key));
    }

    fn take_unreadable(&self, object: &Identity, change: Type, error: &Error, initial: Option<&mut Initial>) {
        let (key, last) = (&object.key, self.cache.get(&object.key));
        if change == Type::Deleted {
            match initial {
                Some(initial) => {
                    initial.objects.remove(key);
                    initial.unreadable.remove(key);
                }
                None => self.cache.apply(last.map(Change::Deleted).into_iter().collect()),
            }
            return self.unreadable.forget(key);
        }
        tracing::error!(resource = self.resource(), %key, %error, "an object cannot be read; its last state stays in use");
        self.unreadable.note(object, error, &self.client, &self.shutdown);
        if let Some(initial) = initial {
            initial.unreadable.insert(key.clone());
            let last = last.filter(|last| object.reference.uid.as_deref() == Some(last.uid()));
            initial.objects.extend(last.map(|last| (key.clone(), last)));
        }
    }
}
