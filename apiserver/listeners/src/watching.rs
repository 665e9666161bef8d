//! Watch streams over REST: one frame an event, frames that wait together in one chunk.

use std::{cell::RefCell, rc::Rc};

use actix_web::{HttpRequest, HttpResponse, web::Payload};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, future::Either, stream};
use keelson_objects::{status::StatusError, time};
use serde_json::Value;
use tokio::sync::Notify;

use super::{
    accept::{Accepted, Encoding, View},
    connection::Line,
    encode, views,
};
use crate::{
    cache::{Listener, Listening, Step, Timer, WatchItem, WatchStream},
    registry::IncludeObject,
    streams::websocket,
};

/// Steps that a watch makes while others wait to be told. Mostly the second finds nothing.
const STEPS: usize = 4;

/// Runs until the watch ends; dropping it ends the watch. By the line, events go past the HTTP server.
pub(super) fn frames(
    watch: Box<WatchStream>,
    accepted: Accepted,
    include: IncludeObject,
    line: Option<Line>,
) -> impl Stream<Item = Bytes> {
    if let Some(line) = line.filter(|_| is_plain(accepted)) {
        let quiet = Rc::new(Quiet { line, watch: RefCell::default(), taken_back: Notify::new() });
        if let Some(listening) = watch.listen(quiet.clone()) {
            let told = Told { quiet, _listening: listening, watch: Some(watch), timer: Timer::default() };
            return Either::Left(stream::unfold(told, Told::next).flat_map(stream::iter));
        }
    }
    if is_plain(accepted) {
        let batches = stream::unfold(watch, |mut watch| async move { Some((pieces(&watch.next().await?), watch)) });
        return Either::Right(Either::Left(batches.flat_map(stream::iter)));
    }
    Either::Right(Either::Right(woken(watch, accepted, include).map(|frames| joined(&frames, Bytes::clone))))
}

/// The same watch as the messages of a WebSocket, one an event: text for JSON, binary for protobuf.
pub(super) fn over_websocket(
    watch: Box<WatchStream>,
    accepted: Accepted,
    include: IncludeObject,
    request: &HttpRequest,
    body: Payload,
) -> Result<HttpResponse, StatusError> {
    let (response, link) = websocket::accept_any(request, body)?;
    let is_text = accepted.encoding != Encoding::Protobuf;
    // A message knows its length.
    let message = move |frame: Bytes| if is_text { frame } else { frame.slice(frame.len().min(size_of::<u32>())..) };
    let messages = woken(watch, accepted, include).flat_map(stream::iter).map(message).map(Ok);
    actix_web::rt::spawn(link.pour(messages.boxed_local(), is_text));
    Ok(response)
}

fn is_plain(accepted: Accepted) -> bool {
    accepted.encoding != Encoding::Protobuf && accepted.view == View::Plain
}

/// The frames for which a task is woken.
fn woken(watch: Box<WatchStream>, accepted: Accepted, include: IncludeObject) -> impl Stream<Item = Vec<Bytes>> {
    stream::unfold((watch, true), move |(mut watch, mut is_first)| async move {
        let items = watch.next().await?;
        let frames = items.iter().map(|item| frame(&watch, item, accepted, include, std::mem::take(&mut is_first)));
        Some((frames.collect(), (watch, is_first)))
    })
}

/// Watchers that ask for the same form share the bytes of a change.
fn frame(watch: &WatchStream, item: &WatchItem, accepted: Accepted, include: IncludeObject, is_first: bool) -> Bytes {
    if is_plain(accepted) {
        return item.frame();
    }
    let make = || converted(watch, item, accepted, include, is_first);
    let WatchItem::Change(event, change) = item else { return make() };
    let (view, now) = match accepted.view {
        View::Plain => (0, 0),
        View::Metadata => (1, 0),
        // Only that one has the columns.
        View::Table(_) if is_first => return make(),
        View::Table(version) => (2 + 2 * include as u8 + u8::from(version == "v1"), time::now().as_second()),
    };
    event.view(*change, 2 * view + u8::from(accepted.encoding == Encoding::Protobuf), now, make)
}

/// One piece of bytes; of a single item, those that all its watchers share.
fn joined<Item>(items: &[Item], bytes: impl Fn(&Item) -> Bytes) -> Bytes {
    if let [only] = items {
        return bytes(only);
    }
    let mut all = BytesMut::new();
    items.iter().for_each(|item| all.extend_from_slice(&bytes(item)));
    all.freeze()
}

/// The frames of a batch in plain JSON. An object of the initial state that travels alone may be large, and is not copied.
fn pieces(items: &[WatchItem]) -> impl Iterator<Item = Bytes> + use<> {
    let pieces = match items {
        [WatchItem::Initial(entry)] => {
            [Bytes::from_static(br#"{"type":"ADDED","object":"#), entry.to_json(), Bytes::from_static(b"}\n")]
        }
        _ => [joined(items, WatchItem::frame), Bytes::new(), Bytes::new()],
    };
    pieces.into_iter().filter(|piece| !piece.is_empty())
}

/// A watch that has nothing to say. It is told of what comes, and writes that itself.
struct Quiet {
    line: Line,
    /// None while the HTTP server has it.
    watch: RefCell<Option<Box<WatchStream>>>,
    /// The HTTP server shall take it.
    taken_back: Notify,
}

impl Listener for Quiet {
    fn tell(&self) {
        let mut watch = self.watch.borrow_mut();
        let Some(watch) = watch.as_mut() else { return };
        for _ in 0..STEPS {
            // Else what comes would have to wait here for a slow client.
            if !self.line.is_clear() {
                break;
            }
            match watch.step() {
                Step::Items(items) => self.line.write(joined(&items, WatchItem::chunk)),
                Step::Wait(_) => return,
                Step::Over => break,
            }
        }
        self.taken_back.notify_one();
    }
}

/// The frames that the HTTP server has to write: the first ones, and those for which the client was too slow.
struct Told {
    quiet: Rc<Quiet>,
    _listening: Listening,
    /// Here until there is nothing to say: the answer's head is on its way then.
    watch: Option<Box<WatchStream>>,
    timer: Timer,
}

impl Told {
    async fn next(mut self) -> Option<(impl Iterator<Item = Bytes>, Told)> {
        loop {
            let watch = self.watch.as_mut()?;
            let until = match watch.step() {
                Step::Items(items) => return Some((pieces(&items), self)),
                Step::Over => return None,
                Step::Wait(until) => until,
            };
            self.quiet.watch.replace(self.watch.take());
            tokio::select! {
                () = self.quiet.taken_back.notified() => {}
                () = self.timer.wait(until) => {}
            }
            self.watch = self.quiet.watch.take();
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
    let object: Value = match serde_json::from_slice(&item.object()) {
        Ok(object) => object,
        Err(error) => {
            tracing::error!(%error, "a cached object cannot be read");
            return Bytes::new();
        }
    };
    let object = match item {
        WatchItem::Error(_) => object,
        // A bookmark is an object with nothing but its metadata; in a table, that is what its row shows.
        _ => views::of_object(&watch.kind, object, accepted.view, include, with_columns),
    };
    encode::watch_frame(item.kind(), &object, accepted.encoding).unwrap_or_else(|error| {
        tracing::error!(%error, kind = %watch.kind.kind, "an event cannot be encoded");
        Bytes::new()
    })
}
