//! A large or endless response on its way to a client that may be slow.
//!
//! The HTTP server copies each chunk whole into a buffer of the connection, so it is given small pieces of the shared bytes. What
//! was made for this client alone counts against its tenant until it has been sent.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use bytes::Bytes;

use super::gate::Passage;
use crate::flow_control::{Held, Tenants};
use crate::user::User;

const PIECE: usize = 32 << 10;
/// A smaller chunk is no more than the connection's own buffers hold, and is not counted.
const COUNTED_FROM: usize = 128 << 10;

struct Sending {
    body: BoxBody,
    /// What is left of the last chunk.
    rest: Bytes,
    unsent: Option<Held>,
    tenants: Arc<Tenants>,
    user: Arc<User>,
    /// Its audit record is complete when the response is.
    _passage: Passage,
}

pub(super) fn paced(response: HttpResponse, passage: Passage, tenants: &Arc<Tenants>, user: Arc<User>) -> HttpResponse {
    if matches!(response.body().size(), BodySize::Sized(size) if size <= PIECE as u64) {
        return response;
    }
    response.map_body(|_, body| {
        Sending { body, rest: Bytes::new(), unsent: None, tenants: tenants.clone(), user, _passage: passage }.boxed()
    })
}

impl MessageBody for Sending {
    type Error = Box<dyn Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            this.unsent = None;
            let Some(chunk) = ready!(Pin::new(&mut this.body).poll_next(context)).transpose()? else {
                return Poll::Ready(None);
            };
            if chunk.len() > COUNTED_FROM && chunk.is_unique() {
                this.unsent = Some(this.tenants.buffer_response(&this.user, chunk.len())?);
            }
            this.rest = chunk;
        }
        let piece = if this.rest.len() > PIECE { this.rest.split_to(PIECE) } else { std::mem::take(&mut this.rest) };
        Poll::Ready(Some(Ok(piece)))
    }
}
