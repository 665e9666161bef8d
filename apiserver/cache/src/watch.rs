//! Watch streams: the initial state if asked for, then every change in order, with bookmarks.
//!
//! A stream is a cursor into the kind's ring. It ends by its own timeout, or with an ERROR item
//! when the position that it would need is no longer there; it never skips.
//!
//! [`WatchStream::step`] is all of it but the waiting, of which there are two ways: a task that is
//! woken ([`WatchStream::next`]), and a listener ([`WatchStream::listen`]).

mod item;

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use apiserver_registry::Kind;
use apiserver_storage::Store;
use keelson_objects::status::StatusError;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedSemaphorePermit, watch as channel};
use tokio::time::{Instant, Sleep, sleep_until};

pub use self::item::WatchItem;
use super::kind_cache::KindCache;
use super::listeners::{Listener, Listening};
use super::ring::TooOld;
use super::{Cache, Change, Selection, Snapshot, converted, node_view};
use crate::query::Options;

/// The most watch events in one batch.
const MAX_BATCH_ITEMS: usize = 256;
/// The most object bytes in one batch. A batch is copied for its watcher, and a slow watcher holds
/// that copy. A larger object is sent alone, and is shared instead of copied.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// Upstream sends a bookmark about every minute.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// Upstream's `--min-request-timeout`: a watch without timeoutSeconds lives between this and twice
/// as long.
const MIN_LIFETIME_SECONDS: u64 = 1800;
/// Caps `timeoutSeconds` at ten years, so that computing the deadline cannot overflow.
const MAX_LIFETIME_SECONDS: u64 = 10 * 365 * 24 * 3600;

/// The result of polling a watch stream.
pub enum Step {
    /// One or more events to send. More may be ready.
    Items(Vec<WatchItem>),
    /// No event is ready. Poll again after the next change, or at this time.
    Wait(Instant),
    /// The stream is over.
    Over,
}

/// One client's watch: a cursor into a kind's cached events, with the client's selectors and
/// deadline.
pub struct WatchStream {
    /// The kind that the client watches. Objects that are stored as another kind are translated to
    /// it.
    pub kind: Arc<Kind>,
    cache: Arc<Cache>,
    source: Arc<KindCache>,
    selection: Selection,
    /// The client's selectors if a conversion webhook is used, in which case they apply to the
    /// converted objects.
    converted_selection: Option<Selection>,
    /// The name of the node that is watching pods, if the client is a node. It gets a reduced view
    /// of other nodes' pods.
    node: Option<Box<str>>,
    /// Signals new events. It is created when a task first waits on this stream.
    head: Option<channel::Receiver<u64>>,
    initial: Option<Initial>,
    cursor: u64,
    /// Changes up to this revision are skipped: the client has them already, or did not ask for
    /// them.
    after: i64,
    /// The revision of the last change that was looked at. The cache's own may be a moment behind.
    seen: i64,
    bookmarks: bool,
    next_bookmark: Instant,
    deadline: Instant,
    timer: Timer,
    /// Events that are sent before any others.
    waiting: VecDeque<WatchItem>,
    ended: bool,
    _slot: Slot,
}

/// A reusable timer. It is kept between events, because setting a timer costs more than handling an
/// event.
#[derive(Default)]
pub struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    pub async fn wait(&mut self, until: Instant) {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(until)));
        if sleep.deadline() != until {
            sleep.as_mut().reset(until);
        }
        sleep.await;
    }
}

/// Counts one open watch against the server's limit and in its metrics, until it is dropped.
struct Slot {
    _permit: OwnedSemaphorePermit,
    open: Gauge,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.open.dec();
    }
}

/// The initial state that is still to be sent.
struct Initial {
    snapshot: Arc<Snapshot>,
    revision: i64,
    /// The key at which the next batch starts.
    at: Option<String>,
    /// Close with a bookmark that carries `k8s.io/initial-events-end`.
    end_bookmark: bool,
}

/// Parses a watch's `resourceVersion` as a revision. An empty one gives 0.
fn parse_resource_version(text: &str) -> Result<i64, StatusError> {
    if text.is_empty() {
        return Ok(0);
    }
    match text.parse::<i64>() {
        Ok(revision) if revision >= 0 => Ok(revision),
        _ => Err(StatusError::bad_request(format!(
            "invalid resource version: {text:?}"
        ))),
    }
}

/// Returns how long a watch stays open: its `timeoutSeconds`, or else a random default as upstream
/// has it.
fn watch_lifetime(options: &Options) -> Duration {
    match u64::try_from(options.timeout_seconds) {
        Ok(seconds) if seconds > 0 => Duration::from_secs(seconds.min(MAX_LIFETIME_SECONDS)),
        _ => Duration::from_secs(rand::random_range(
            MIN_LIFETIME_SECONDS..2 * MIN_LIFETIME_SECONDS,
        )),
    }
}

impl Cache {
    /// Opens a watch. A resourceVersion that is too old is not an `Err`: as upstream, the stream
    /// reports it in an ERROR event.
    #[keelson_process::boxed]
    pub async fn watch(
        self: &Arc<Cache>,
        store: &Store,
        kind: &Arc<Kind>,
        mut selection: Selection,
        options: &Options,
    ) -> Result<WatchStream, StatusError> {
        let slot = self.acquire_watch_slot()?;
        let source = self.of(kind);
        let given = options.resource_version.as_str();
        let requested = parse_resource_version(given)?;
        let send_initial = options.send_initial_events.unwrap_or(requested == 0);
        let now = Instant::now();
        let lifetime = watch_lifetime(options);
        let mut stream = WatchStream {
            kind: kind.clone(),
            cache: self.clone(),
            node: None,
            head: None,
            source,
            converted_selection: kind.converter().map(|_| selection.widen()),
            selection,
            initial: None,
            cursor: 0,
            after: requested,
            seen: 0,
            bookmarks: options.allow_watch_bookmarks,
            next_bookmark: now + BOOKMARK_INTERVAL,
            deadline: now + lifetime,
            timer: Timer::default(),
            waiting: VecDeque::new(),
            ended: false,
            _slot: slot,
        };
        if send_initial {
            match given {
                "" => self.caught_up(store).await?,
                _ if requested > 0 => self.reached(requested).await?,
                _ => {}
            }
            let revision = self.revision();
            let snapshot = self.snapshot(kind);
            snapshot.require_selection(kind, &stream.selection)?;
            let revision = revision.max(snapshot.revision);
            stream.after = revision;
            let end_bookmark = options.allow_watch_bookmarks;
            stream.initial = Some(Initial {
                snapshot,
                revision,
                at: None,
                end_bookmark,
            });
        } else if requested == 0 {
            // With sendInitialEvents=false and no resourceVersion, the watch starts at the current
            // revision.
            self.caught_up(store).await?;
            stream.after = self.revision();
        }
        match stream.source.cursor_after(stream.after) {
            Ok(cursor) => stream.cursor = cursor,
            Err(TooOld { floor }) => stream.fail(&too_old(stream.after, floor)),
        }
        Ok(stream)
    }
}

impl Cache {
    /// Reserves a slot for a new watch, or fails with 429 if too many are open.
    fn acquire_watch_slot(&self) -> Result<Slot, StatusError> {
        let permit = self.watches.clone().try_acquire_owned();
        let permit = permit.map_err(|_| {
            StatusError::too_many_requests("too many watches, please try again later", 5)
        })?;
        let open = self.open_watches.clone();
        open.inc();
        Ok(Slot {
            _permit: permit,
            open,
        })
    }
}

/// Builds the 410 Expired error for a revision older than `floor`, where the cached history begins.
fn too_old(requested: i64, floor: i64) -> StatusError {
    StatusError::expired(format!("too old resource version: {requested} ({floor})"))
}

impl WatchStream {
    /// Ends the watch as expired if it resumes after a revision that the store has never had. The
    /// store has then gone back in time, and the client has to list again. Upstream lets such a
    /// watch wait, and skips the changes up to that revision.
    pub async fn expire_if_ahead(&mut self, store: &Store) -> Result<(), StatusError> {
        if self.after > self.cache.revision() {
            self.cache.caught_up(store).await?;
        }
        let (after, present) = (self.after, self.cache.revision());
        if after > present {
            self.fail(&StatusError::expired(format!(
                "the store has gone back from revision {after} to {present}"
            )));
        }
        Ok(())
    }

    /// Waits for the next non-empty batch of events. Returns `None` when the stream has ended.
    pub async fn next(&mut self) -> Option<Vec<WatchItem>> {
        loop {
            let items = self.next_cached().await?;
            let Some(selection) = &self.converted_selection else {
                return Some(items);
            };
            match converted::items(&self.kind, selection, items).await {
                Ok(items) if items.is_empty() => {}
                Ok(items) => return Some(items),
                Err(error) => self.fail(&error),
            }
        }
    }

    /// Waits for the next batch of events as they are cached, before any conversion by a webhook.
    async fn next_cached(&mut self) -> Option<Vec<WatchItem>> {
        loop {
            // Mark the signal as seen before polling, so that an event which the poll misses wakes
            // this task.
            let source = &self.source;
            self.head
                .get_or_insert_with(|| source.subscribe())
                .borrow_and_update();
            let until = match self.step() {
                Step::Items(items) => return Some(items),
                Step::Over => return None,
                Step::Wait(until) => until,
            };
            let Some(head) = &mut self.head else {
                return None;
            };
            tokio::select! {
                changed = head.changed() => self.ended |= changed.is_err(),
                () = self.timer.wait(until) => {}
            }
        }
    }

    /// Registers a listener that is notified whenever [`step`](Self::step) may have events. Returns
    /// `None` if that is not possible on this thread or for this kind, and the caller must use
    /// [`next`](Self::next).
    pub fn listen(&self, listener: Rc<dyn Listener>) -> Option<Listening> {
        // A listener cannot wait for a webhook.
        if self.converted_selection.is_some() {
            None
        } else {
            self.source.listen(listener)
        }
    }

    /// Polls the stream without blocking, and returns the events that are ready as the client
    /// should see them.
    pub fn step(&mut self) -> Step {
        let (items, node) = match (self.translated_step(), &self.node) {
            (Step::Items(items), Some(node)) => (items, node),
            (step, _) => return step,
        };
        match items
            .into_iter()
            .map(|item| node_view::of_item(&self.kind, item, node))
            .collect()
        {
            Ok(items) => Step::Items(items),
            Err(error) => {
                self.fail(&error);
                self.stored_step()
            }
        }
    }

    /// Makes the stream show pods as `node` may see them, with the pods of other nodes reduced.
    pub fn show_as_to_node(&mut self, node: &str) {
        self.node = Some(node.into());
    }

    /// Polls the stream, and translates the events from the stored kind to the watched one.
    fn translated_step(&mut self) -> Step {
        loop {
            let (items, translation) = match (self.stored_step(), &self.kind.translation) {
                (Step::Items(items), Some(translation)) => (items, translation),
                (step, _) => return step,
            };
            let own = items
                .into_iter()
                .filter_map(|item| item.translated(&self.kind, translation));
            let own: Vec<WatchItem> = own.collect();
            if !own.is_empty() {
                return Step::Items(own);
            }
        }
    }

    /// Sends the first bookmark as soon as the stream has caught up.
    pub fn bookmark_at_once(&mut self) {
        self.next_bookmark = Instant::now();
    }

    /// Polls for events of the stored kind: first the initial state, then changes, then a bookmark
    /// or the end if one is due.
    fn stored_step(&mut self) -> Step {
        if !self.waiting.is_empty() {
            return Step::Items(self.waiting.drain(..).collect());
        }
        if self.ended {
            return Step::Over;
        }
        if let Some(items) = self.next_initial() {
            return Step::Items(items);
        }
        let seen = self.cache.revision();
        let is_retired = self.source.is_retired();
        if let Some(items) = self.next_changes() {
            return Step::Items(items);
        }
        self.ended |= is_retired;
        if self.ended {
            return self.stored_step();
        }
        // The ring was read to its end after `seen` was, so everything up to `seen` has been sent.
        self.after = self.after.max(seen);
        let now = Instant::now();
        if now >= self.deadline {
            self.ended = true;
            return if self.bookmarks {
                Step::Items(vec![self.bookmark(self.position(), false)])
            } else {
                Step::Over
            };
        }
        if self.bookmarks && now >= self.next_bookmark {
            self.next_bookmark = now + BOOKMARK_INTERVAL;
            return Step::Items(vec![self.bookmark(self.position(), false)]);
        }
        Step::Wait(if self.bookmarks {
            self.next_bookmark.min(self.deadline)
        } else {
            self.deadline
        })
    }

    /// Returns the next batch of the initial state, or `None` once all of it has been sent.
    fn next_initial(&mut self) -> Option<Vec<WatchItem>> {
        let initial = self.initial.as_mut()?;
        let (mut items, mut bytes) = (Vec::new(), 0);
        let remaining = initial
            .snapshot
            .range(&self.selection.namespace, initial.at.as_deref());
        for entry in remaining.filter(|entry| self.selection.matches(entry)) {
            bytes += entry.json_length();
            if items.len() == MAX_BATCH_ITEMS || (bytes > MAX_BATCH_BYTES && !items.is_empty()) {
                initial.at = Some(entry.key().to_owned());
                return Some(items);
            }
            items.push(WatchItem::Initial(entry.clone()));
        }
        let (revision, end_bookmark) = (initial.revision, initial.end_bookmark);
        self.initial = None;
        if end_bookmark {
            items.push(self.bookmark(revision, true));
        }
        (!items.is_empty()).then_some(items)
    }

    /// Advances the cursor, and returns the next batch of changes that match the selectors, or
    /// `None` if there are none. Fails the stream if the cursor has fallen out of the ring.
    fn next_changes(&mut self) -> Option<Vec<WatchItem>> {
        let (mut events, mut items, mut bytes) = (Vec::new(), Vec::new(), 0);
        loop {
            if let Err(TooOld { floor }) =
                self.source.read(self.cursor, MAX_BATCH_ITEMS, &mut events)
            {
                self.fail(&too_old(self.after, floor));
                break;
            }
            if events.is_empty() {
                break;
            }
            for event in events.drain(..) {
                let is_new = event.revision > self.after;
                let change = is_new
                    .then(|| event.seen_by(|entry| self.selection.covers(entry)))
                    .flatten();
                if let Some(change) = change {
                    let shown = if change == Change::Deleted {
                        &event.previous
                    } else {
                        &event.current
                    };
                    bytes += shown.as_ref().map_or(0, |entry| entry.json_length());
                    if bytes > MAX_BATCH_BYTES && !items.is_empty() {
                        break;
                    }
                }
                self.cursor += 1;
                self.seen = event.revision;
                items.extend(change.map(|change| WatchItem::Change(event, change)));
            }
            if !items.is_empty() {
                break;
            }
        }
        (!items.is_empty()).then_some(items)
    }

    /// Returns the revision from which the client can resume. It is never older than an event that
    /// was sent.
    fn position(&self) -> i64 {
        self.after.max(self.seen)
    }

    /// Queues an ERROR event and ends the stream after it.
    fn fail(&mut self, error: &StatusError) {
        self.waiting
            .push_back(WatchItem::Error(error.status().to_bytes().into()));
        self.ended = true;
    }

    /// Builds a BOOKMARK event. With `initial_end` it marks the end of the initial state.
    fn bookmark(&self, revision: i64, initial_end: bool) -> WatchItem {
        let annotations = if initial_end {
            r#","annotations":{"k8s.io/initial-events-end":"true"}"#
        } else {
            ""
        };
        let (kind, version) = (&self.kind.kind, self.kind.api_version());
        let object = format!(
            r#"{{"kind":"{kind}","apiVersion":"{version}","metadata":{{"resourceVersion":"{revision}"{annotations},"creationTimestamp":null}}}}"#
        );
        WatchItem::Bookmark(object.into())
    }
}
