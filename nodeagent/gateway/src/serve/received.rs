//! A body from a client or a backend, which ends without an error only if all of it has come.
//!
//! hyper takes an HTTP/2 stream that is reset with NO_ERROR for one that has ended, and Node.js
//! gives up a request so. Passed on as it is, half an upload would be stored as the whole.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Version;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use keelson_process::BoxError;

pub type Polled = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

pub struct Received {
    body: Incoming,
    pub is_http2: bool,
}

impl Received {
    pub fn new(body: Incoming, version: Version) -> Received {
        Received {
            body,
            is_http2: version == Version::HTTP_2,
        }
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        // In HTTP/2, `is_end_stream` tells whether the flag END_STREAM has come.
        if frame.is_none()
            && self.is_http2
            && !self.is_end_stream()
            && self.size_hint().exact() != Some(0)
        {
            return Poll::Ready(Some(Err(
                "the stream was reset before the end of its body".into()
            )));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
