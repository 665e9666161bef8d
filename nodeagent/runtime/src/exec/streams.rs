//! The standard streams of a command, which are named pipes.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use containerd_client::services::v1::CloseIoRequest;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::{DRAIN_LIMIT, READ_SIZE, RESULT_LIMIT, Resizer};
use crate::{Error, Output};

pub(super) fn open_reader(path: &Path) -> Result<pipe::Receiver, Error> {
    pipe::OpenOptions::new()
        .open_receiver(path)
        .map_err(Error::io("opening", path))
}

pub(super) async fn forward(
    mut pipe: pipe::Receiver,
    sender: mpsc::Sender<Output>,
    kind: fn(bytes::Bytes) -> Output,
) {
    let mut buffer = vec![0; READ_SIZE];
    loop {
        tokio::select! {
            // Nobody reads any more.
            () = sender.closed() => return,
            read = pipe.read(&mut buffer) => match read {
                Ok(0) | Err(_) => return,
                Ok(count) => {
                    if sender.send(kind(bytes::Bytes::copy_from_slice(&buffer[..count]))).await.is_err() {
                        return;
                    }
                }
            },
        }
    }
}

/// What a stream says is taken, and what is past the limit dropped: the command never waits for us.
pub(super) struct Collected {
    task: AbortOnDropHandle<()>,
    text: Arc<Mutex<Vec<u8>>>,
}

pub(super) fn collect(pipe: Option<impl AsyncRead + Send + Unpin + 'static>) -> Collected {
    let text = Arc::new(Mutex::new(Vec::new()));
    let shared = text.clone();
    let task = keelson_process::spawn(async move {
        let Some(mut pipe) = pipe else { return };
        let mut buffer = vec![0; 4096];
        while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
            let mut text = shared.lock();
            let room = RESULT_LIMIT - text.len();
            text.extend_from_slice(&buffer[..count.min(room)]);
        }
    });
    Collected {
        task: AbortOnDropHandle::new(task),
        text,
    }
}

impl Collected {
    pub(super) async fn finish(mut self) -> Vec<u8> {
        // If it still runs then, it is aborted with `self`.
        let _ = tokio::time::timeout(DRAIN_LIMIT, &mut self.task).await;
        std::mem::take(&mut *self.text.lock())
    }
}

pub(super) struct Stdin {
    pub pipe: pipe::Sender,
    /// Whose input is closed at the shim, which holds the pipe open too, when this is dropped.
    pub close: Option<Resizer>,
}

impl Drop for Stdin {
    fn drop(&mut self) {
        let Some(Resizer {
            runtime,
            container_id,
            exec_id,
            ..
        }) = self.close.take()
        else {
            return;
        };
        let Ok(handle) = tokio::runtime::Handle::try_current() else {
            return;
        };
        keelson_process::spawn_on(&handle, async move {
            let request = CloseIoRequest {
                container_id,
                exec_id,
                stdin: true,
            };
            let _ = runtime.inner.containerd.tasks().close_io(request).await;
        });
    }
}

impl AsyncWrite for Stdin {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}
