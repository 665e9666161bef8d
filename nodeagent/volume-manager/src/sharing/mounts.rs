//! Watches over the node's mounts of shared volumes, so that none holds up a pod for a server that
//! is gone.
//!
//! While a server responds, the API server is not asked. If a server is silent and its volume names
//! another server, the mount is aborted and its pods are restarted. If the volume still names the
//! silent server, the pods wait, except for pods that should have ended.

use std::io;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::state_of;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, await_response, blocking};
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_pods::message::Message;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::shared::Mount;

const PERIOD: Duration = Duration::from_secs(5);
const API_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a mount's requests are failed, up to [`MAX_FAILURES`] times in a row. A
/// process that ends sends several requests, one after the other.
const FAILURE_INTERVAL: Duration = Duration::from_millis(200);
const MAX_FAILURES: usize = 50;

/// Checks the node's mounts periodically, until the future is dropped.
pub async fn watch_mounts(context: &Context, pods: &Directory) {
    let mut may_have_filter = false;
    loop {
        let mounts = context.shared_mounts();
        let all = mounts.all().unwrap_or_default();
        if may_have_filter || !all.is_empty() {
            let subnets = context.runtime.pod_subnets();
            if let Err(error) = blocking(move || mounts.protect(&subnets)).await.flatten() {
                tracing::warn!(%error, "cannot protect the shared volumes, trying again");
            }
        }
        if all.is_empty() {
            context.provision.mounting.notified().await;
        }
        may_have_filter = true;
        let check = async |mount: &Mount| {
            if let Err(error) = check(context, pods, mount).await {
                tracing::warn!(volume = mount.volume, %error, "cannot check a shared volume's mount, trying again");
            }
        };
        futures::future::join_all(all.iter().map(check)).await;
        tokio::time::sleep(PERIOD).await;
    }
}

async fn check(context: &Context, pods: &Directory, mount: &Mount) -> io::Result<()> {
    let users = async || {
        let (mount, directories) = (mount.clone(), context.directories());
        blocking(move || mount.users(&directories)).await?
    };
    mount.release_if_unused(&context.directories()).await?;
    if users().await?.is_empty() || (!mount.is_aborted() && mount.responds().await) {
        return Ok(());
    }
    if !mount.is_aborted() && is_superseded(context, mount).await {
        tracing::info!(volume = mount.volume, server = %mount.server, "a shared volume's server has been replaced");
        mount.abort().await?;
        for uid in users().await? {
            pods.send(&uid, Message::SourcesChanged).await;
        }
    }
    let is_waited_for = async || {
        let users = users().await?;
        Ok::<_, io::Error>(
            users
                .iter()
                .any(|uid| mount.is_aborted() || is_overdue(pods, uid)),
        )
    };
    // Failing the requests gives the node's other pods errors too, so a server that is only slow
    // gets more time.
    if !is_waited_for().await?
        || (!mount.is_aborted()
            && await_response(&mount.path(), FILE_SYSTEM_TIMEOUT)
                .await
                .is_ok())
    {
        return Ok(());
    }
    for _ in 0..MAX_FAILURES {
        if !is_waited_for().await? {
            break;
        }
        mount.fail_requests().await?;
        tokio::time::sleep(FAILURE_INTERVAL).await;
    }
    Ok(())
}

/// Returns true if the volume is known to have another server now, or none.
async fn is_superseded(context: &Context, mount: &Mount) -> bool {
    let api = context.client.all::<PersistentVolume>();
    let Ok(Ok(volume)) = tokio::time::timeout(API_TIMEOUT, api.get(&mount.volume)).await else {
        return false;
    };
    context
        .servers()
        .of(&state_of(&volume), &context.node.name)
        .is_none_or(|server| server.address != mount.server)
}

/// Returns true if the pod's grace period is over, or if it has left the API.
fn is_overdue(pods: &Directory, uid: &str) -> bool {
    let pod = pods.all().into_iter().find(|pod| spec::uid(pod) == uid);
    pod.is_none_or(|pod| {
        pod.metadata
            .deletion_timestamp
            .as_ref()
            .is_some_and(|end| end.0 < Timestamp::now())
    })
}
