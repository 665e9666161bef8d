//! The bodies of responses, which are streamed to clients, and may be compressed on the way.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, Version};
use http_body::{Body, Frame, SizeHint};
use keelson_process::BoxError;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep_until};

use super::peer::Record;
use super::pool::Lease;
use super::received::{Polled, Received};

/// A response's body.
pub enum Content {
    /// A body that the gateway generated itself. It is empty once it has been sent.
    Text(Bytes),
    Streamed(Streamed),
    Compressed(Box<Compressed>),
}

pub struct Streamed {
    pub body: Received,
    idle: Duration,
    deadline: Option<Instant>,
    /// Made when the backend first keeps it waiting.
    timer: Option<Pin<Box<Sleep>>>,
    is_waiting: bool,
    _lease: Lease,
}

impl Streamed {
    pub fn new(
        body: Received,
        lease: Lease,
        idle: Duration,
        deadline: Option<Instant>,
    ) -> Streamed {
        Streamed {
            body,
            idle,
            deadline,
            timer: None,
            is_waiting: false,
            _lease: lease,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.is_waiting = false;
            return Poll::Ready(frame);
        }
        let silence = Instant::now() + self.idle;
        let due = self
            .deadline
            .map_or(silence, |deadline| deadline.min(silence));
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if !std::mem::replace(&mut self.is_waiting, true) {
            timer.as_mut().reset(due);
        }
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Some(Err(
            "the backend did not go on with its response in time".into(),
        )))
    }
}

pub struct Compressed {
    body: Streamed,
    encoder: GzEncoder<Vec<u8>>,
    is_flushed: bool,
    is_finished: bool,
    trailers: Option<HeaderMap>,
    _permit: OwnedSemaphorePermit,
}

impl Compressed {
    pub fn new(body: Streamed, permit: OwnedSemaphorePermit) -> Compressed {
        let encoder = GzEncoder::new(Vec::new(), Compression::fast());
        Compressed {
            body,
            encoder,
            is_flushed: true,
            is_finished: false,
            trailers: None,
            _permit: permit,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        while !self.is_finished {
            match self.body.poll(context) {
                Poll::Pending if self.is_flushed => return Poll::Pending,
                // The client gets all that the backend has sent so far.
                Poll::Pending => {
                    self.encoder.flush()?;
                    self.is_flushed = true;
                }
                Poll::Ready(frame) => match frame.transpose()?.map(Frame::into_data) {
                    Some(Ok(data)) => {
                        self.encoder.write_all(&data)?;
                        self.is_flushed = false;
                    }
                    last => {
                        self.trailers = last.and_then(|frame| frame.err()?.into_trailers().ok());
                        self.encoder.try_finish()?;
                        self.is_finished = true;
                    }
                },
            }
            if !self.encoder.get_ref().is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(
                    std::mem::take(self.encoder.get_mut()).into(),
                ))));
            }
        }
        Poll::Ready(
            self.trailers
                .take()
                .map(|trailers| Ok(Frame::trailers(trailers))),
        )
    }
}

/// A response's body on its way to the client. The request ends with it.
pub struct Download {
    content: Content,
    record: Record,
}

impl Download {
    pub fn new(content: Content, mut record: Record) -> Download {
        record.set_blocked(true);
        Download { content, record }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Download { content, record } = self.get_mut();
        record.set_blocked(false);
        let frame = match content {
            Content::Text(text) => {
                (!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text))))
            }
            Content::Streamed(streamed) => ready!(streamed.poll(context)),
            Content::Compressed(compressed) => ready!(compressed.poll(context)),
        };
        match &frame {
            Some(Ok(frame)) => {
                record.exchange.bytes += frame.data_ref().map_or(0, Bytes::len) as u64
            }
            Some(Err(_)) => {
                record.exchange.error = Some("the backend's response broke off or timed out");
                // It has no chunks, so an orderly close would be the end of the body.
                if record.exchange.version == Version::HTTP_10 {
                    record.peer.socket.reset_at_close();
                }
            }
            None => {}
        }
        record.set_blocked(true);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Text(text) => text.is_empty(),
            Content::Streamed(streamed) => streamed.body.is_end_stream(),
            Content::Compressed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Text(text) => SizeHint::with_exact(text.len() as u64),
            Content::Streamed(streamed) => streamed.body.size_hint(),
            Content::Compressed(_) => SizeHint::default(),
        }
    }
}
