//! A request's body on its way to the next server. It is read on the thread of its connection.

use apiserver_cluster::connection::Payload;
use apiserver_outbound::Body;
use futures::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Pieces under way; then the sender waits.
const PIECES: usize = 8;

/// The request's body, read as fast as the next server takes it.
pub fn onward(mut payload: Payload) -> Body {
    let (sender, pieces) = mpsc::channel(PIECES);
    tokio::task::spawn_local(async move {
        while let Some(piece) = payload.next().await {
            let piece = piece.map(Frame::data);
            let is_last = piece.is_err();
            if sender.send(piece).await.is_err() || is_last {
                return;
            }
        }
    });
    StreamBody::new(ReceiverStream::new(pieces)).boxed_unsync()
}

/// What the client sends after an upgrade.
pub async fn copy(mut payload: Payload, mut to: impl AsyncWrite + Unpin) {
    while let Some(Ok(piece)) = payload.next().await {
        if to.write_all(&piece).await.is_err() || to.flush().await.is_err() {
            return;
        }
    }
    // The other side may be gone already.
    let _ = to.shutdown().await;
}
