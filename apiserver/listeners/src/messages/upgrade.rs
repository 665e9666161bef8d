//! A connection after a response with the status 101: WebSocket or SPDY, of which this module knows
//! nothing.
//!
//! The response's body is what goes to the client. What the client sends goes to the [`Input`]
//! among the response's extensions.

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;

use super::message::{Body, Response};

/// What is read at once.
const READ: usize = 32 * 1024;

#[derive(Clone)]
pub(crate) struct Input(mpsc::Sender<Bytes>);

/// The stream ends when the client has gone, or the response was no upgrade. One piece waits in it;
/// then the client does.
pub(crate) fn input() -> (Input, impl Stream<Item = Bytes>) {
    let (sender, pieces) = mpsc::channel(1);
    (Input(sender), ReceiverStream::new(pieces))
}

pub(crate) struct Upgrade {
    input: Input,
    output: Body,
}

impl Upgrade {
    /// Leaves the response's head.
    pub fn take(response: &mut Response) -> Option<Upgrade> {
        let output = std::mem::take(response.body_mut());
        Some(Upgrade {
            input: response.extensions_mut().remove()?,
            output,
        })
    }

    /// Until the output ends or the client goes. `early` is what the client has sent behind its
    /// request.
    pub async fn carry(self, stream: impl AsyncRead + AsyncWrite, early: Bytes) {
        let (
            Upgrade {
                input: Input(input),
                mut output,
            },
            (reader, mut writer),
        ) = (self, tokio::io::split(stream));
        let reading = async {
            let early = futures::stream::iter((!early.is_empty()).then_some(Ok(early)));
            let mut pieces = early.chain(ReaderStream::with_capacity(reader, READ));
            while let Some(Ok(piece)) = pieces.next().await {
                // A handler that reads no more may still have something to send.
                let _ = input.send(piece).await;
            }
        };
        let writing = async {
            while let Some(Ok(piece)) = output.next().await {
                if writer.write_all(&piece).await.is_err() || writer.flush().await.is_err() {
                    // What the client sent before it went is still to be read.
                    drop(output);
                    return std::future::pending().await;
                }
            }
        };
        tokio::select! {
            () = reading => {}
            () = writing => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn early_bytes_come_first_and_the_input_ends_with_the_client() {
        let ((ours, mut theirs), (input, pieces)) = (tokio::io::duplex(4), input());
        let output =
            futures::stream::iter([Ok(Bytes::from("hello"))]).chain(futures::stream::pending());
        let upgrade = Upgrade {
            input,
            output: Body::Chunks(output.boxed_local(), None),
        };
        let client = async move {
            theirs.write_all(b" and late").await.expect("room");
            let mut heard = [0; 5];
            theirs.read_exact(&mut heard).await.expect("bytes");
            heard
        };
        let ((), heard, pieces) = tokio::join!(
            upgrade.carry(ours, "early".into()),
            client,
            pieces.collect::<Vec<_>>()
        );
        assert_eq!(
            (&heard, &pieces.concat()[..]),
            (b"hello", &b"early and late"[..])
        );
    }

    #[tokio::test]
    async fn input_is_read_to_its_end_after_a_write_has_failed() {
        let ((ours, mut theirs), (input, pieces)) = (tokio::io::duplex(8 * READ), input());
        theirs.write_all(&[7; 8 * READ]).await.expect("room");
        drop(theirs);
        let output = futures::stream::iter([Ok(Bytes::from("too late"))]);
        let upgrade = Upgrade {
            input,
            output: Body::Chunks(output.boxed_local(), None),
        };
        let ((), pieces) = tokio::join!(
            upgrade.carry(ours, Bytes::new()),
            pieces.collect::<Vec<_>>()
        );
        assert_eq!(pieces.concat().len(), 8 * READ);
    }
}
