//! A connection that was taken over, whichever protocol carries it: bytes in, bytes out, and an
//! end.

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream::LocalBoxStream};

/// The client is not there any more.
pub struct Gone;

pub struct Link {
    /// Ends when the client goes. Pings are answered while somebody waits for it.
    pub input: LocalBoxStream<'static, Bytes>,
    pub output: Box<dyn Output>,
}

#[async_trait(?Send)]
pub trait Output {
    /// Waits while the client is slow. `is_text` matters only where the protocol tells text from
    /// bytes.
    async fn send(&mut self, message: Bytes, is_text: bool) -> Result<(), Gone>;

    /// Ends the connection, of which `input` is the other side, with the reason if that is a
    /// failure.
    async fn close(self: Box<Self>, input: LocalBoxStream<'static, Bytes>, failure: Option<&str>);
}

impl Link {
    pub async fn close(self, failure: Option<&str>) {
        self.output.close(self.input, failure).await;
    }

    /// Sends the messages until they end or the client goes. What the client says means nothing.
    pub async fn pour(
        mut self,
        mut messages: LocalBoxStream<'static, std::io::Result<Bytes>>,
        is_text: bool,
    ) {
        let failure = loop {
            let message = tokio::select! {
                message = messages.next() => message,
                said = self.input.next() => if said.is_some() { continue } else { None },
            };
            let sent = match message {
                Some(Ok(message)) => self.output.send(message, is_text).await,
                Some(Err(error)) => break Some(error.to_string()),
                None => break None,
            };
            if sent.is_err() {
                return;
            }
        };
        self.close(failure.as_deref()).await;
    }
}
