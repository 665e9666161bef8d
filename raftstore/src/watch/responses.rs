//! The responses of one watch stream on their way to the client, few at a time.
//!
//! A client that takes none for too long is given up: what waits for it is thrown away at once, and
//! it is told why when it reads on. It loses nothing by that, since it can begin again behind the
//! last revision that it saw.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use keelson_grpc::etcdserverpb::WatchResponse;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tonic::Status;

/// Responses that wait for the client's HTTP/2 window; the stream waits beyond that.
const WAITING: usize = 4;

type Delivery = Result<WatchResponse, Status>;

/// The stream's side.
pub struct Responses {
    queue: mpsc::Sender<Delivery>,
    taken: Arc<Mutex<Taken>>,
    timeout: Duration,
}

/// The client's side: a gRPC body.
pub struct ResponseStream(Arc<Mutex<Taken>>);

enum Taken {
    From(mpsc::Receiver<Delivery>),
    GivenUp(Option<Status>),
}

/// Nobody takes responses any more.
#[derive(Debug, PartialEq, Eq)]
pub enum Closed {
    /// The client has gone.
    Gone,
    /// The client is connected, and has read nothing within the stream's timeout.
    Stalled,
}

/// `timeout`: for how long a client may take nothing while something waits for it.
pub fn channel(timeout: Duration) -> (Responses, ResponseStream) {
    let (queue, responses) = mpsc::channel(WAITING);
    let taken = Arc::new(Mutex::new(Taken::From(responses)));
    (
        Responses {
            queue,
            taken: taken.clone(),
            timeout,
        },
        ResponseStream(taken),
    )
}

impl Responses {
    /// Waits while the client does not read.
    pub async fn send(&self, response: Delivery) -> Result<(), Closed> {
        // Mostly there is room, and no time needs to be taken.
        let response = match self.queue.try_send(response) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(Closed::Gone),
            Err(TrySendError::Full(response)) => response,
        };
        match tokio::time::timeout(self.timeout, self.queue.send(response)).await {
            Ok(sent) => sent.map_err(|_| Closed::Gone),
            Err(_) => {
                let reason = format!(
                    "etcdserver: the client read no response for {:?}; watch again",
                    self.timeout
                );
                *self.taken.lock() = Taken::GivenUp(Some(Status::resource_exhausted(reason)));
                Err(Closed::Stalled)
            }
        }
    }
}

impl Stream for ResponseStream {
    type Item = Delivery;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        match &mut *self.0.lock() {
            Taken::From(queue) => queue.poll_recv(context),
            Taken::GivenUp(reason) => Poll::Ready(reason.take().map(Err)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_takes_nothing_is_given_up_and_told_why() {
        let (responses, mut stream) = channel(Duration::from_secs(60));
        for _ in 0..WAITING {
            responses
                .send(Ok(WatchResponse::default()))
                .await
                .expect("it waits");
        }
        assert_eq!(
            responses.send(Ok(WatchResponse::default())).await,
            Err(Closed::Stalled)
        );
        let reason = stream
            .next()
            .await
            .expect("a reason")
            .expect_err("not an answer");
        assert_eq!(reason.code(), tonic::Code::ResourceExhausted);
        assert!(stream.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn who_reads_slowly_gets_everything() {
        let (responses, mut stream) = channel(Duration::from_secs(60));
        let reader = tokio::spawn(async move {
            let mut seen = 0;
            while let Some(Ok(response)) = stream.next().await {
                assert_eq!(response.watch_id, seen);
                seen += 1;
                tokio::time::sleep(Duration::from_secs(59)).await;
            }
            seen
        });
        for watch_id in 0..20 {
            responses
                .send(Ok(WatchResponse {
                    watch_id,
                    ..Default::default()
                }))
                .await
                .expect("it is taken in time");
        }
        drop(responses);
        assert_eq!(reader.await.expect("it ends"), 20);
    }
}
