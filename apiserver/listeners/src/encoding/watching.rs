//! Watch streams over REST: one frame an event, frames that wait together in one chunk.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Poll, Waker};

use apiserver_cache::{Listener, Listening, Step, Timer, WatchItem, WatchStream};
use apiserver_handlers::streams::websocket;
use apiserver_registry::IncludeObject;
use bytes::{Bytes, BytesMut};
use futures::future::Either;
use futures::{Stream, StreamExt, stream};
use hyper::body::Incoming;
use keelson_objects::status::StatusError;
use keelson_objects::time;

use super::accept::{Accepted, Encoding, View};
use super::{encode, views};
use crate::messages::connect;
use crate::messages::message::{Head, Response};

/// Runs until the watch ends; dropping it ends the watch.
pub(crate) fn frames(
    watch: Box<WatchStream>,
    accepted: Accepted,
    include: IncludeObject,
) -> impl Stream<Item = Bytes> {
    if !is_plain(accepted) {
        return Either::Left(
            woken(watch, accepted, include).map(|frames| joined(&frames, Bytes::clone)),
        );
    }
    let quiet = Rc::new(Quiet::default());
    let told = Told {
        listening: watch.listen(quiet.clone()),
        quiet,
        watch: Some(watch),
        timer: Timer::default(),
    };
    let batches = stream::unfold(told, |mut told| async move {
        Some((pieces(&told.next().await?), told))
    });
    Either::Right(batches.flat_map(stream::iter))
}

/// The same watch as the messages of a WebSocket, one an event: text for JSON, binary for protobuf.
pub(crate) async fn over_websocket(
    watch: Box<WatchStream>,
    accepted: Accepted,
    include: IncludeObject,
    request: &Head,
    body: Incoming,
) -> Result<Response, StatusError> {
    let is_text = accepted.encoding != Encoding::Protobuf;
    // A message knows its length.
    let message = move |frame: Bytes| {
        if is_text {
            frame
        } else {
            frame.slice(frame.len().min(size_of::<u32>())..)
        }
    };
    let messages = woken(watch, accepted, include)
        .flat_map(stream::iter)
        .map(message)
        .map(Ok);
    let accepting = async |request, payload| {
        let (response, link) = websocket::accept_any(&request, payload)?;
        tokio::task::spawn_local(link.pour(messages.boxed_local(), is_text));
        Ok(response)
    };
    connect::call((request, body), true, accepting).await
}

fn is_plain(accepted: Accepted) -> bool {
    accepted.encoding != Encoding::Protobuf && accepted.view == View::Plain
}

/// The frames for which a task is woken.
fn woken(
    watch: Box<WatchStream>,
    accepted: Accepted,
    include: IncludeObject,
) -> impl Stream<Item = Vec<Bytes>> {
    stream::unfold((watch, true), move |(mut watch, mut is_first)| async move {
        let items = watch.next().await?;
        let frames = items.iter().map(|item| {
            frame(
                &watch,
                item,
                accepted,
                include,
                std::mem::take(&mut is_first),
            )
        });
        Some((frames.collect(), (watch, is_first)))
    })
}

/// Watchers that ask for the same form share the bytes of a change.
fn frame(
    watch: &WatchStream,
    item: &WatchItem,
    accepted: Accepted,
    include: IncludeObject,
    is_first: bool,
) -> Bytes {
    if is_plain(accepted) {
        return item.frame();
    }
    let make = || converted(watch, item, accepted, include, is_first);
    let WatchItem::Change(event, change) = item else {
        return make();
    };
    let (view, now) = match accepted.view {
        View::Plain => (0, 0),
        View::Metadata => (1, 0),
        // Only that one has the columns.
        View::Table(_) if is_first => return make(),
        View::Table(version) => (
            2 + 2 * include as u8 + u8::from(version == "v1"),
            time::now().as_second(),
        ),
    };
    event.view(
        *change,
        2 * view + u8::from(accepted.encoding == Encoding::Protobuf),
        now,
        make,
    )
}

/// One piece of bytes; of a single item, those that all its watchers share.
fn joined<Item>(items: &[Item], bytes: impl Fn(&Item) -> Bytes) -> Bytes {
    if let [only] = items {
        return bytes(only);
    }
    let mut all = BytesMut::new();
    items
        .iter()
        .for_each(|item| all.extend_from_slice(&bytes(item)));
    all.freeze()
}

/// The frames of a batch in plain JSON. An object of the initial state that travels alone may be
/// large, and is not copied.
fn pieces(items: &[WatchItem]) -> impl Iterator<Item = Bytes> + use<> {
    let pieces = match items {
        [WatchItem::Initial(entry)] => [
            Bytes::from_static(br#"{"type":"ADDED","object":"#),
            entry.to_json(),
            Bytes::from_static(b"}\n"),
        ],
        _ => [joined(items, WatchItem::frame), Bytes::new(), Bytes::new()],
    };
    pieces.into_iter().filter(|piece| !piece.is_empty())
}

/// A watch that has nothing to send. It is told of each change of its kind, and wakes its
/// connection only for one that it selects.
#[derive(Default)]
struct Quiet {
    watch: RefCell<Option<Box<WatchStream>>>,
    /// None unless the connection waits, so that nothing is kept here for a slow client.
    connection: Cell<Option<Waker>>,
    /// What the connection was woken for.
    found: Cell<Option<Step>>,
}

impl Listener for Quiet {
    fn tell(&self) {
        let Some(connection) = self.connection.take() else {
            return;
        };
        match self.watch.borrow_mut().as_mut().map(|watch| watch.step()) {
            Some(Step::Wait(_)) | None => self.connection.set(Some(connection)),
            found => {
                self.found.set(found);
                connection.wake();
            }
        }
    }
}

/// The connection's side of a [`Quiet`] watch.
struct Told {
    quiet: Rc<Quiet>,
    /// None: this watch cannot be told, and waits as any task does.
    listening: Option<Listening>,
    /// Here unless it is quiet.
    watch: Option<Box<WatchStream>>,
    timer: Timer,
}

impl Told {
    async fn next(&mut self) -> Option<Vec<WatchItem>> {
        if self.listening.is_none() {
            return self.watch.as_mut()?.next().await;
        }
        let mut found = None;
        loop {
            let watch = self.watch.as_mut()?;
            let until = match found.take().unwrap_or_else(|| watch.step()) {
                Step::Items(items) => return Some(items),
                Step::Over => return None,
                Step::Wait(until) => until,
            };
            let quiet = &self.quiet;
            quiet.watch.replace(self.watch.take());
            let told = std::future::poll_fn(|context| match quiet.found.take() {
                Some(step) => Poll::Ready(step),
                None => {
                    quiet.connection.set(Some(context.waker().clone()));
                    Poll::Pending
                }
            });
            found = tokio::select! {
                // What was found must not be passed over for the timer.
                biased;
                step = told => Some(step),
                () = self.timer.wait(until) => None,
            };
            quiet.connection.take();
            self.watch = quiet.watch.take();
        }
    }
}

fn converted(
    watch: &WatchStream,
    item: &WatchItem,
    accepted: Accepted,
    include: IncludeObject,
    with_columns: bool,
) -> Bytes {
    // A bookmark is an object with nothing but its metadata; in a table, that is what its row
    // shows.
    let object = views::of_object(
        &watch.kind,
        &item.object(),
        accepted.view,
        include,
        with_columns,
    );
    object
        .and_then(|object| encode::watch_frame(item.kind(), &object, accepted.encoding))
        .unwrap_or_else(|error| {
            tracing::error!(%error, kind = %watch.kind.kind, "an event cannot be encoded");
            Bytes::new()
        })
}
