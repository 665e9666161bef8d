//! A large or endless response on its way to a client that may be slow.
//!
//! The HTTP server queues the chunks that it is given without a copy, and would take up to a
//! megabyte of them. So it gets no more until it has written what it has. What was made for this
//! client alone counts against its tenant until then.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use apiserver_registry::user::User;
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use keelson_process::BoxError;
use tokio::sync::oneshot;

use super::message::{Body, Response};
use crate::flow_control::{Held, Tenants};
use crate::gate::Passage;

/// What the HTTP server may have queued before the chunk that is waited for.
const QUEUED: usize = 32 << 10;
/// A smaller chunk is no more than the connection's own buffers hold, and is not counted.
const COUNTED_FROM: usize = 128 << 10;

struct Sending {
    body: Body,
    /// Handed over since the last chunk that was waited for.
    queued: usize,
    written: Option<oneshot::Receiver<()>>,
    /// The HTTP server drops what it has queued when a body fails, so it gets a turn to write
    /// first.
    failure: Option<BoxError>,
    tenants: Arc<Tenants>,
    user: Arc<User>,
    /// Its audit record is complete when the response is.
    _passage: Passage,
}

/// A chunk that tells, by being dropped, that it has been written.
struct Awaited {
    chunk: Bytes,
    _unsent: Option<Held>,
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Awaited {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

pub(crate) fn paced(
    response: Response,
    passage: Passage,
    tenants: &Arc<Tenants>,
    user: Arc<User>,
) -> Response {
    let length = response.body().length();
    if length.is_some_and(|length| length <= QUEUED as u64) {
        return response;
    }
    response.map(|body| {
        let tenants = tenants.clone();
        let sending = Sending {
            body,
            queued: 0,
            written: None,
            failure: None,
            tenants,
            user,
            _passage: passage,
        };
        Body::Chunks(sending.boxed_local(), length)
    })
}

impl Sending {
    fn hand_over(&mut self, chunk: Bytes) -> Result<Bytes, BoxError> {
        self.queued += chunk.len();
        if self.queued <= QUEUED {
            return Ok(chunk);
        }
        let is_counted = chunk.len() > COUNTED_FROM && chunk.is_unique();
        let unsent = is_counted
            .then(|| self.tenants.buffer_response(&self.user, chunk.len()))
            .transpose()?;
        let (sender, written) = oneshot::channel();
        (self.queued, self.written) = (0, Some(written));
        Ok(Bytes::from_owner(Awaited {
            chunk,
            _unsent: unsent,
            _written: sender,
        }))
    }
}

impl Stream for Sending {
    type Item = Result<Bytes, BoxError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Some(failure) = this.failure.take() {
            return Poll::Ready(Some(Err(failure)));
        }
        if let Some(written) = &mut this.written {
            let _ = ready!(written.poll_unpin(context));
            this.written = None;
        }
        loop {
            let Some(chunk) = ready!(this.body.poll_next_unpin(context)) else {
                return Poll::Ready(None);
            };
            match chunk.and_then(|chunk| this.hand_over(chunk)) {
                // HTTP/2 would make a frame of it.
                Ok(chunk) if chunk.is_empty() => {}
                Ok(chunk) => return Poll::Ready(Some(Ok(chunk))),
                Err(failure) => {
                    this.failure = Some(failure);
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }
}
