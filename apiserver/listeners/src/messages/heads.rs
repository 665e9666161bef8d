//! Large request heads, of which a listener holds few at once.
//!
//! A head is in memory before anybody knows who sent it, and may be a megabyte long. Small ones are
//! bounded by the number of connections and streams. A large one needs a permit from the moment at
//! which it is seen to be large, until its sender is known. Then it counts against that tenant,
//! whose watches so keep nobody else out.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::HeaderMap;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::flow_control::Held;

pub(crate) const LARGE_AT_ONCE: usize = 64;
/// Room for a thousand groups.
const LARGE: usize = 64 << 10;
/// What HTTP/2 adds for each header when it computes their size (RFC 9113, section 6.5.2).
const OVERHEAD: usize = 32;

// RFC 9113, sections 3.4, 4.1, 6.2 and 6.10.
pub(crate) const PREFACE: usize = 24;
const FRAME_HEADER: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// Returns the size of a parsed request head, in bytes.
pub(crate) fn size(headers: &HeaderMap) -> usize {
    headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + OVERHEAD)
        .sum()
}

pub(crate) fn is_large(headers: &HeaderMap) -> bool {
    size(headers) > LARGE
}

/// The room that a large head takes, until the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Permit(Rc<Cell<(Option<OwnedSemaphorePermit>, Option<Held>)>>);

impl Permit {
    pub fn take(permits: &Arc<Semaphore>) -> Option<Permit> {
        Some(Permit(Rc::new(Cell::new((
            Some(permits.clone().try_acquire_owned().ok()?),
            None,
        )))))
    }

    pub fn charge_to(&self, tenant: Held) {
        self.0.set((None, Some(tenant)));
    }
}

/// Follows what a connection reads, and holds its permit.
pub(crate) struct Meter {
    permits: Arc<Semaphore>,
    permit: Option<Permit>,
    protocol: Protocol,
}

enum Protocol {
    /// What is read while no request is under way is the next one's head. The buffer keeps its
    /// size, so the permit is kept too.
    Http1 { bytes: usize, request: UnderWay },
    /// A header block that goes on after its first frame counts as large: each of its bytes may
    /// stand for a whole header.
    Http2 {
        header: Vec<u8>,
        payload_left: usize,
        is_block_open: bool,
    },
}

/// While a clone of this exists, what an HTTP/1.1 connection reads may be a request's body.
#[derive(Clone, Default)]
pub(crate) struct UnderWay(Rc<()>);

impl Meter {
    pub fn new(permits: Arc<Semaphore>, is_http2: bool) -> Meter {
        let protocol = match is_http2 {
            true => Protocol::Http2 {
                header: Vec::new(),
                payload_left: PREFACE,
                is_block_open: false,
            },
            false => Protocol::Http1 {
                bytes: 0,
                request: UnderWay::default(),
            },
        };
        Meter {
            permits,
            permit: None,
            protocol,
        }
    }

    /// A head is complete. None over HTTP/2.
    pub fn begin_request(&mut self) -> Option<UnderWay> {
        let Protocol::Http1 { bytes, request } = &mut self.protocol else {
            return None;
        };
        *bytes = 0;
        Some(request.clone())
    }

    /// That of the head which is complete. None over HTTP/2, where it is for the next header block.
    pub fn permit(&self) -> Option<Permit> {
        self.permit
            .clone()
            .filter(|_| matches!(self.protocol, Protocol::Http1 { .. }))
    }

    pub fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    /// HTTP has ended, and its buffer is gone.
    pub fn release(&mut self) {
        self.permit = None;
    }

    fn count(&mut self, mut read: &[u8]) -> io::Result<()> {
        let is_large = match &mut self.protocol {
            Protocol::Http1 { bytes, request } => {
                if Rc::strong_count(&request.0) == 1 {
                    *bytes += read.len();
                }
                *bytes > LARGE || self.permit.is_some()
            }
            Protocol::Http2 {
                header,
                payload_left,
                is_block_open,
            } => {
                while !read.is_empty() {
                    if *payload_left > 0 {
                        let skipped = read.len().min(*payload_left);
                        (*payload_left, read) = (*payload_left - skipped, &read[skipped..]);
                    } else {
                        let (part, rest) =
                            read.split_at(read.len().min(FRAME_HEADER - header.len()));
                        header.extend_from_slice(part);
                        if let [high, middle, low, _, _, _, _, _, _] = header[..] {
                            *payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
                        }
                        read = rest;
                    }
                    if header.len() == FRAME_HEADER && *payload_left == 0 {
                        *is_block_open = matches!(header[3], HEADERS | CONTINUATION)
                            && header[4] & END_HEADERS == 0;
                        header.clear();
                    }
                }
                *is_block_open
            }
        };
        if !is_large {
            self.permit = None;
        } else if self.permit.is_none() {
            self.permit = Some(Permit::take(&self.permits).ok_or_else(|| {
                tracing::debug!(
                    "a connection is closed: too many requests with large headers are being read"
                );
                io::Error::from(io::ErrorKind::OutOfMemory)
            })?);
        }
        Ok(())
    }
}

/// A TLS stream as the HTTP server gets it.
pub(crate) struct Metered<Stream> {
    pub stream: Stream,
    pub meter: Rc<RefCell<Meter>>,
}

impl<Stream: AsyncBufRead + Unpin> AsyncRead for Metered<Stream> {
    /// One TLS record at a time. hyper doubles its buffer after each read that fills it, and keeps
    /// it while the connection idles.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Metered { stream, meter } = self.get_mut();
        let record = ready!(Pin::new(&mut *stream).poll_fill_buf(context))?;
        let length = record.len().min(buffer.remaining());
        meter.borrow_mut().count(&record[..length])?;
        buffer.put_slice(&record[..length]);
        Pin::new(stream).consume(length);
        Poll::Ready(Ok(()))
    }
}

impl<Stream: AsyncWrite + Unpin> AsyncWrite for Metered<Stream> {
    keelson_process::write_through!(stream);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_large_head_takes_a_permit_and_a_large_body_does_not() {
        let permits = Arc::new(Semaphore::new(1));
        let [mut first, mut second] = [(); 2].map(|()| Meter::new(permits.clone(), false));
        assert!(first.count(&[0; LARGE]).is_ok() && !first.has_permit());
        assert!(first.count(&[0]).is_ok() && first.has_permit());
        let request = second.begin_request();
        assert!(second.count(&[0; 2 * LARGE]).is_ok());
        drop(request);
        assert!(second.count(&[0; LARGE + 1]).is_err());
        drop(first);
        assert!(second.count(&[0]).is_ok());
    }

    proptest! {
        #[test]
        fn an_open_header_block_is_seen_however_it_is_cut(
            frames in prop::collection::vec((0..10u8, any::<u8>(), prop::collection::vec(any::<u8>(), 0..300)), 1..8),
            cut in 1..400usize,
        ) {
            let (mut meter, mut bytes) = (Meter::new(Arc::new(Semaphore::new(1)), true), vec![HEADERS; PREFACE]);
            for (kind, flags, payload) in &frames {
                bytes.extend(&(payload.len() as u32).to_be_bytes()[1..]);
                bytes.extend([*kind, *flags, 0, 0, 0, 1].iter().chain(payload));
            }
            prop_assert!(bytes.chunks(cut).all(|read| meter.count(read).is_ok()));
            let (kind, flags, _) = frames[frames.len() - 1];
            prop_assert_eq!(meter.has_permit(), [HEADERS, CONTINUATION].contains(&kind) && flags & END_HEADERS == 0);
        }
    }
}
