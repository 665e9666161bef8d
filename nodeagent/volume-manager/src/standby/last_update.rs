//! Updates the standbys once more when the machine stops without a handover, so that a later
//! failover loses no write.
//!
//! This runs in a process of its own, after the agent and the pods have ended, and so opens new
//! sessions.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::state_of;
use keelson_client::{Client, ListOptions};
use keelson_process::BoxError;
use keelson_volumes::copier::frame;
use keelson_volumes::replica::Rejection;
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::{Volume, common_pair};
use nodeagent_volumes::sized::Pool;
use nodeagent_volumes::standby::{ARGUMENT, Command, Notice, Role};
use tokio::net::UnixStream;

use super::incoming::ID_PREFIX;
use super::outgoing::FromSender;
use crate::copiers::Copier;
use crate::moves::Uplink;

/// How often an update is tried, since the standby may not have noticed yet that the agent's
/// session has ended.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Updates each standby of the node's volumes, and fails unless all of them then have every write.
/// The caller limits the time.
pub async fn send_all(
    client: &Client,
    node: &str,
    pool: &Pool,
    uplink: &Arc<Uplink>,
) -> Result<(), BoxError> {
    let own = client
        .all::<PersistentVolume>()
        .list(&ListOptions::labels(format!("{NODE}={node}")))
        .await?
        .items;
    let volumes = Vec::from_iter(own.iter().map(state_of));
    let find = |name: &String| volumes.iter().find(|volume| volume.name == *name).cloned();
    let leaders = volumes
        .iter()
        .filter(|volume| volume.is_leader() && volume.moves.left_for().is_none());
    let groups = leaders.map(|leader| Vec::from_iter(leader.members().iter().filter_map(find)));
    let updates = groups.map(async |group| {
        for _ in 1..ATTEMPTS {
            let Err(error) = send(client, &group, pool, uplink).await else {
                return Ok(());
            };
            tracing::info!(volume = group[0].name, %error, "cannot update a standby, trying again");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        send(client, &group, pool, uplink).await
    });
    futures::future::join_all(updates)
        .await
        .into_iter()
        .collect()
}

async fn send(
    client: &Client,
    group: &[Volume],
    pool: &Pool,
    uplink: &Arc<Uplink>,
) -> Result<(), BoxError> {
    let pair = common_pair(group).ok_or("the volumes have no common standby")?;
    let (standby, id) = (
        client.all::<Node>().get(&pair.node).await?,
        format!("{ID_PREFIX}{}", pair.id),
    );
    let Copier {
        process: _process,
        peer,
        mut control,
    } = Copier::start_in(ARGUMENT, pool)?;
    let generation = group.iter().map(Volume::generation).min().unwrap_or(0);
    frame::send(&mut control, &Role::Send(pair.members.clone()), &[]).await?;
    // An error is ignored: a sender that has ended has sent its reason first, which is read below.
    let _ = frame::send(
        &mut control,
        &Command::Update {
            generation,
            handover: None,
        },
        &[],
    )
    .await;
    tokio::select! {
        biased;
        updated = await_update(&mut control) => updated,
        Err(error) = uplink.relay(peer, &standby, [&pair.members[0], &id]) => Err(error),
    }
}

async fn await_update(control: &mut UnixStream) -> Result<(), BoxError> {
    loop {
        match frame::receive(&mut *control).await?.0 {
            FromSender::Notice(Notice::Accepted | Notice::Progress { .. }) => {}
            FromSender::Notice(Notice::Updated(_)) => return Ok(()),
            FromSender::Notice(Notice::Failed(why) | Notice::Unusable { why, .. }) => {
                return Err(why.into());
            }
            FromSender::Notice(Notice::Behind) => return Err(Rejection::Ahead.into()),
            FromSender::Notice(_) | FromSender::Request(_) => {
                return Err("the volume still changes after its pods have ended".into());
            }
        }
    }
}
