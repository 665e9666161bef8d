//! The bodies of requests, which are streamed to backends.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, SizeHint};
use keelson_process::BoxError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::buffer::Buffered;
use super::lingering::Lingering;
use super::received::Polled;
use super::tee::{Copied, Tee};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    WaitingForBackend,
    WaitingForClient,
    Sent,
    TooLarge,
    Broken,
}

/// Where a request's body is, and when it last moved.
pub type Progress = Arc<Mutex<(Stage, Instant)>>;

/// A request's body on its way to a backend. None if it has none.
pub struct Upload(Option<Uploading>);

pub enum Source {
    Client(Lingering),
    Buffer(Box<Buffered>),
    Tee(Box<Tee>),
    Copy(Box<Copied>),
}

impl Body for Source {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            Source::Client(body) => Pin::new(body).poll_frame(context),
            Source::Buffer(body) => Pin::new(&mut **body)
                .poll_frame(context)
                .map_err(Into::into),
            Source::Tee(body) => Pin::new(&mut **body).poll_frame(context),
            Source::Copy(body) => Pin::new(&mut **body)
                .poll_frame(context)
                .map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Source::Client(body) => body.is_end_stream(),
            Source::Buffer(body) => body.is_end_stream(),
            Source::Tee(body) => body.is_end_stream(),
            Source::Copy(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Source::Client(body) => body.size_hint(),
            Source::Buffer(body) => body.size_hint(),
            Source::Tee(body) => body.size_hint(),
            Source::Copy(body) => body.size_hint(),
        }
    }
}

struct Uploading {
    body: Source,
    bytes_left: u64,
    progress: Progress,
}

impl Upload {
    pub const NONE: Upload = Upload(None);

    pub fn new(body: Source, limit: Option<u64>) -> Upload {
        Upload((!body.is_end_stream()).then(|| {
            let progress = Arc::new(Mutex::new((Stage::WaitingForBackend, Instant::now())));
            Uploading {
                body,
                bytes_left: limit.unwrap_or(u64::MAX),
                progress,
            }
        }))
    }

    pub fn progress(&self) -> Option<Progress> {
        self.0.as_ref().map(|upload| upload.progress.clone())
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(upload) = &mut self.get_mut().0 else {
            return Poll::Ready(None);
        };
        let Poll::Ready(frame) = Pin::new(&mut upload.body).poll_frame(context) else {
            upload.progress.lock().0 = Stage::WaitingForClient;
            return Poll::Pending;
        };
        let (stage, frame) = match frame {
            None => (Stage::Sent, None),
            Some(Err(error)) => (Stage::Broken, Some(Err(error))),
            Some(Ok(frame)) => match upload
                .bytes_left
                .checked_sub(frame.data_ref().map_or(0, Bytes::len) as u64)
            {
                None => (
                    Stage::TooLarge,
                    Some(Err("the request's body is too large".into())),
                ),
                Some(left) => {
                    upload.bytes_left = left;
                    let is_last = frame.is_trailers() || upload.body.is_end_stream();
                    (
                        if is_last {
                            Stage::Sent
                        } else {
                            Stage::WaitingForBackend
                        },
                        Some(Ok(frame)),
                    )
                }
            },
        };
        *upload.progress.lock() = (stage, Instant::now());
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|upload| upload.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or(SizeHint::with_exact(0), |upload| upload.body.size_hint())
    }
}
