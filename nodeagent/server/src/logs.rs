//! Reads a container's log files: the current one, the rotated ones before it, and what is still
//! being written.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use nodeagent_host::log_files::Cursor;
use nodeagent_host::watch_file::DirectoryWatch;
use nodeagent_pods::context::Context;
use nodeagent_runtime as runtime;
use tokio::sync::mpsc;

use super::log_format::Renderer;

/// No notification tells of a directory that was deleted and is made anew. The kubelet polls as
/// often.
const POLL: Duration = Duration::from_secs(1);

/// What to read.
pub struct Reading {
    pub container: runtime::Container,
    pub renderer: Renderer,
    pub tail: Option<u64>,
    pub follow: bool,
}

/// Reads to the end, or with `follow` until the container has ended and all it said was read. The
/// channel's other end is the reader; when it is gone, so is this.
pub async fn read(context: Context, reading: Reading, sink: mpsc::Sender<Bytes>) -> io::Result<()> {
    let Reading {
        container,
        mut renderer,
        tail,
        follow,
    } = reading;
    let path = container.log_path.clone();
    let directory = path.with_file_name("");
    let mut events = context.runtime.events();
    let mut cursor = keelson_process::spawn_blocking(move || Cursor::open(&path, tail)).await??;
    let mut watch;
    loop {
        // The watch begins before the read, so that no change falls between.
        watch = follow
            .then(|| DirectoryWatch::new(&directory).ok())
            .flatten();
        let is_last = !follow || !is_running(&context, &container.id).await;
        loop {
            let lines;
            (lines, cursor) =
                keelson_process::spawn_blocking(move || (cursor.read(), cursor)).await?;
            let lines = lines?;
            let Some(lines) = lines.strip_suffix(b"\n") else {
                break;
            };
            let mut output = Vec::with_capacity(lines.len());
            lines
                .split(|byte| *byte == b'\n')
                .for_each(|line| renderer.render(line, &mut output));
            if !output.is_empty() {
                // A reader that is gone is noticed below.
                let _ = sink.send(Bytes::from(output)).await;
            }
            if renderer.is_full() || sink.is_closed() {
                return Ok(());
            }
        }
        if is_last {
            return Ok(());
        }
        tokio::select! {
            Some(()) = OptionFuture::from(watch.as_ref().map(DirectoryWatch::changed)) => {}
            () = tokio::time::sleep(POLL) => {}
            event = events.recv() => if event.is_none() { return Ok(()) },
            () = sink.closed() => return Ok(()),
        }
    }
}

async fn is_running(context: &Context, id: &str) -> bool {
    matches!(context.runtime.container(id).await, Ok(Some(container)) if container.is_running())
}
