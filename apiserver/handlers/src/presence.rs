//! Whether somebody is there to hear a long response, for handlers that actix-web's own server runs.
//!
//! That server does not tell a handler when a client gives up one of the responses of an HTTP/2 connection; but the request's
//! body knows, if it is asked. The REST listener drops such a response by itself, so Keelson's handlers have no use for this.

use std::time::Duration;

use actix_web::{HttpRequest, http::Version, web::Payload};
use futures::{FutureExt, Stream, StreamExt, future::Either};

/// So long a response goes on for nobody at most. Each one that is open is woken as often.
const POLL_EVERY: Duration = Duration::from_secs(5);

/// Who made a request, as far as its body tells of them.
pub struct Client(Option<Payload>);

impl Client {
    pub fn new(request: &HttpRequest, body: Option<Payload>) -> Client {
        Client(body.filter(|_| request.version() >= Version::HTTP_2))
    }

    /// The response, until it ends or the client has given it up.
    pub fn while_present<Chunk>(self, response: impl Stream<Item = Chunk>) -> impl Stream<Item = Chunk> {
        match self.0 {
            Some(body) => Either::Left(response.take_until(gone(body))),
            None => Either::Right(response),
        }
    }
}

async fn gone(mut body: Payload) {
    while !matches!(body.next().now_or_never(), Some(Some(Err(_)))) {
        tokio::time::sleep(POLL_EVERY).await;
    }
}
