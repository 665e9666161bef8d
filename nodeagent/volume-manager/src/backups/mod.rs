//! The agent's part in backups and restores of volumes: it starts the copier, and handles the
//! copier's requests about pods.

mod hooks;
mod interruption;

use std::io;

pub use interruption::{Abandoned, Interruption};
use keelson_volumes::copier::frame;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_volumes::agent::Request;
use serde_json::json;
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;

use crate::copiers::{Copier, retry_mounts};

/// Starts a copier with this first argument, which lives until `over` is cancelled. Returns the
/// socket on which it expects its job.
pub fn start_copier(
    argument: &str,
    context: Context,
    pods: Directory,
    over: CancellationToken,
) -> io::Result<UnixStream> {
    let folder = context.directories().folder();
    let Copier {
        process: mut copier,
        peer: keelson,
        control: mut requests,
    } = Copier::start(argument, &context)?;
    let mut interruption = Interruption::new(context.clone(), pods.clone(), folder);
    keelson_process::spawn(async move {
        // A hook that has begun is waited for, since its post hook must come after it.
        while let Some(Ok((request, _))) = over
            .run_until_cancelled(frame::receive(&mut requests))
            .await
        {
            let reply = match request {
                Request::Begin(volumes) => json!(interruption.begin(&volumes, &over).await),
                Request::Hold(volumes) => json!(interruption.hold(&volumes, &over).await),
                Request::Pause(longest) => json!(interruption.pause(longest)),
                Request::End => json!(interruption.end().await),
                Request::Restored => {
                    retry_mounts(&context, &pods).await;
                    json!(Ok::<(), ()>(()))
                }
            };
            // If the copier has gone, the next read says so.
            let _ = frame::send(&mut requests, &reply, &[]).await;
        }
        let _ = copier.start_kill();
        if let Err(error) = interruption.end().await {
            tracing::warn!(%error, "cannot finish an interrupted backup");
        }
        let _ = copier.wait().await;
    });
    Ok(keelson)
}
