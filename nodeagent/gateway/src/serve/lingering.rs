//! The rest of an upload that nobody wants any more.
//!
//! Many clients send their whole body before they read. To close the connection on them resets it,
//! and they never see the response (RFC 9112, section 9.6). So the rest is read and discarded for a
//! while. HTTP/2 ends the one stream, and needs none of this.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header;
use http::request::Parts;
use http_body::{Body, SizeHint};
use hyper::body::Incoming;
use keelson_process::BoxError;
use tokio::time::timeout;

use super::received::{Polled, Received};
use super::request_line::Unread;

/// As nginx's `lingering_time`.
const MAX_LINGER_TIME: Duration = Duration::from_secs(30);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// A request's body, whose rest is discarded when this is dropped.
pub struct Lingering {
    /// None once it is dropped.
    body: Option<Received>,
    /// The client sends nothing until hyper asks for it, which that does when the body is first
    /// polled.
    waits_to_continue: bool,
    unread: Option<Unread>,
}

impl Lingering {
    pub fn new(body: Incoming, request: &Parts, unread: Option<Unread>) -> Lingering {
        let waits_to_continue =
            !body.is_end_stream() && request.headers.contains_key(header::EXPECT);
        Lingering {
            body: Some(Received::new(body, request.version)),
            waits_to_continue,
            unread,
        }
    }
}

impl Body for Lingering {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        self.waits_to_continue = false;
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        if frame
            .as_ref()
            .is_none_or(|frame| frame.is_ok() && body.is_end_stream())
        {
            self.unread.take().into_iter().for_each(Unread::finish);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        let is_sending = !self.waits_to_continue && !self.is_end_stream();
        if let Some(body) = self.body.take().filter(|body| is_sending && !body.is_http2)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            keelson_process::spawn_on(&runtime, async move {
                timeout(MAX_LINGER_TIME, discard(body)).await
            });
        }
    }
}

pub async fn discard(mut body: impl Body + Unpin) {
    let mut body = Pin::new(&mut body);
    while let Ok(Some(Ok(_))) = timeout(
        MAX_PAUSE,
        std::future::poll_fn(|it| body.as_mut().poll_frame(it)),
    )
    .await
    {}
}
