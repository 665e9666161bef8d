//! Receives a volume from another node.

use std::io;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{image_mode, node_of, state_of};
use keelson_volumes::copier::frame;
use nodeagent_host::machine::pressure::Readings;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking, blocking_within, remove_tree};
use nodeagent_pods::context::Context;
use nodeagent_volumes::moves::{ARGUMENT, Role, Transit};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::copiers::Copier;

/// Bounds the receiver processes. Most are idle while a drain waits for their pods.
static RECEIVERS: Semaphore = Semaphore::const_new(128);

/// Asks the API server whether this volume is moving from the caller to this node, and returns it.
pub async fn authorize(
    context: &Context,
    caller: &str,
    name: &str,
    id: &str,
) -> Result<PersistentVolume, Status> {
    let volume = match context.client.all::<PersistentVolume>().get(name).await {
        Err(error) if !error.is_forbidden() && !error.is_not_found() => {
            return Err(Status::unavailable(error.to_string()));
        }
        found => found.unwrap_or_default(),
    };
    if volume.metadata.name.as_deref() == Some(name)
        && is_expected(&volume, caller, &context.node.name, id)
    {
        return Ok(volume);
    }
    Err(Status::permission_denied(
        "the target knows of no such move",
    ))
}

fn is_expected(volume: &PersistentVolume, from: &str, to: &str, id: &str) -> bool {
    let current = state_of(volume).moves.current;
    node_of(volume) == Some(from)
        && current.is_some_and(|current| current.to == to && current.id == id)
}

/// Starts a receiver, which lives until `over` is cancelled. Returns the socket on which it expects
/// the sender.
pub async fn start_receiver(
    context: &Context,
    volume: &PersistentVolume,
    over: CancellationToken,
) -> io::Result<UnixStream> {
    let permit = RECEIVERS
        .try_acquire()
        .map_err(|_| io::Error::other("the node receives too many volumes"))?;
    let (name, is_image) = (
        volume.metadata.name.clone().unwrap_or_default(),
        image_mode(volume).is_some(),
    );
    let pool = context.images().pool;
    let prepare = move || {
        nodeagent_host::private_directory::ensure(&pool.folder)?;
        let size = Readings::of_disk(&pool.folder)?.disk.whole;
        io::Result::Ok((
            if is_image {
                pool.create()?
            } else {
                pool.folder
            },
            size,
        ))
    };
    let (folder, size) = blocking_within(
        &format!("the disk for {name}"),
        FILE_SYSTEM_TIMEOUT,
        prepare,
    )
    .await??;
    let reserve = context
        .provision
        .disk_threshold
        .get()
        .map_or(0, |threshold| threshold.of(size));
    let workspace = Transit::new(&folder).workspace();
    let Copier {
        mut process,
        peer,
        control,
    } = Copier::start(ARGUMENT, context)?;
    frame::send(
        control,
        &Role::Receive {
            name,
            workspace: workspace.clone(),
            reserve,
            is_image,
        },
        &[],
    )
    .await?;
    keelson_process::spawn(async move {
        over.run_until_cancelled(process.wait()).await;
        let _ = process.kill().await;
        if let Err(error) = blocking(move || remove_tree(&workspace)).await.flatten() {
            tracing::warn!(%error, "cannot remove the unfinished copy of a volume");
        }
        drop(permit);
    });
    Ok(peer)
}

#[test]
fn only_the_source_of_this_very_move_is_expected() {
    let annotations = serde_json::json!({"keelson.dev/move": r#"{"id":"1","to":"b"}"#});
    let volume = serde_json::json!({"metadata": {"labels": {"keelson.dev/node": "a"}, "annotations": annotations}});
    let volume = serde_json::from_value(volume).expect("a volume");
    let calls = [
        ["a", "b", "1"],
        ["c", "b", "1"],
        ["a", "c", "1"],
        ["a", "b", "2"],
    ];
    assert_eq!(
        calls.map(|[from, to, id]| is_expected(&volume, from, to, id)),
        [true, false, false, false]
    );
}
