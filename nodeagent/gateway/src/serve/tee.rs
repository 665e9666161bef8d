//! Copies a request's body for its mirrors while it is streamed. The request never waits for them:
//! a copy that falls too far behind is broken off.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use keelson_process::BoxError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::lingering::Lingering;
use super::received::Polled;

/// How many bytes one namespace may use for its mirrored requests and the buffered parts of their
/// bodies.
const ALLOWANCE_BYTES: usize = 16 << 20;
/// What a part of a body takes beside its data.
const FRAME_BYTES: usize = 128;

#[derive(Clone)]
pub struct Allowance(Arc<Semaphore>);

impl Default for Allowance {
    fn default() -> Allowance {
        Allowance(Arc::new(Semaphore::new(ALLOWANCE_BYTES)))
    }
}

impl Allowance {
    pub fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.0
            .clone()
            .try_acquire_many_owned(bytes.try_into().ok()?)
            .ok()
    }
}

/// None is the end of the body. The allowance bounds how many wait.
type Part = Option<(Frame<Bytes>, OwnedSemaphorePermit)>;

pub struct Branch {
    parts: UnboundedSender<Part>,
    allowance: Allowance,
}

/// A mirror's body. It fails if the original has not been copied to its end.
pub struct Copied {
    parts: UnboundedReceiver<Part>,
    size: SizeHint,
    has_ended: bool,
}

pub fn branch(original: &Lingering, allowance: Allowance) -> (Branch, Copied) {
    let (sender, parts) = unbounded_channel();
    let copied = Copied {
        parts,
        size: original.size_hint(),
        has_ended: original.is_end_stream(),
    };
    (
        Branch {
            parts: sender,
            allowance,
        },
        copied,
    )
}

impl Branch {
    fn send(&self, frame: &Frame<Bytes>) -> Option<()> {
        let permit = self
            .allowance
            .take(FRAME_BYTES + frame.data_ref().map_or(0, Bytes::len))?;
        let copy = match frame.data_ref() {
            // A slice would hold the connection's whole buffer.
            Some(data) => Frame::data(Bytes::copy_from_slice(data)),
            None => Frame::trailers(frame.trailers_ref()?.clone()),
        };
        self.parts.send(Some((copy, permit))).ok()
    }
}

pub struct Tee {
    body: Lingering,
    branches: Vec<Branch>,
}

impl Tee {
    pub fn new(body: Lingering, branches: Vec<Branch>) -> Tee {
        Tee { body, branches }
    }
}

impl Body for Tee {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Tee { body, branches } = self.get_mut();
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        let is_last = match &frame {
            Some(Ok(frame)) => {
                branches.retain(|branch| branch.send(frame).is_some());
                frame.is_trailers() || body.is_end_stream()
            }
            Some(Err(_)) => {
                branches.clear();
                false
            }
            None => true,
        };
        if is_last {
            // A mirror may have given up.
            branches
                .drain(..)
                .for_each(|branch| _ = branch.parts.send(None));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Body for Copied {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let part =
            ready!(self.parts.poll_recv(context)).ok_or("the copy of the body was broken off")?;
        self.has_ended = part.is_none();
        if let Some(left) = self.size.exact() {
            let sent = part
                .as_ref()
                .and_then(|(frame, _)| frame.data_ref())
                .map_or(0, Bytes::len);
            self.size = SizeHint::with_exact(left.saturating_sub(sent as u64));
        }
        Poll::Ready(part.map(|(frame, _)| Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.size
    }
}
