//! A disk that was full. The store raises an alarm then and, like etcd, takes no writes until
//! somebody lifts it: here the supervisor is that somebody.

use std::path::Path;
use std::time::Duration;

use keelson_grpc::etcdserverpb::alarm_request::AlarmAction;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{AlarmRequest, AlarmType};
use keelson_process::next_poll;
use keelson_terminal::{Result, in_time};

use super::Access;
use crate::cluster::{Followed, Layout};

/// Twice what the store keeps in reserve.
pub const ENOUGH: u64 = 128 << 20;
const PERIOD: Duration = Duration::from_secs(2);
/// While the disk has room, the store is asked at every so many polls.
const SELDOM: u64 = 10;
const TIMEOUT: Duration = Duration::from_secs(5);

/// False also if that is unknown.
fn has_room(directory: &Path) -> bool {
    nix::sys::statvfs::statvfs(directory)
        .is_ok_and(|disk| disk.blocks_available().saturating_mul(disk.fragment_size()) >= ENOUGH)
}

/// The supervisor's part; never returns.
pub async fn keep(layout: &Layout) {
    let (mut followed, mut since_short) = (Followed::default(), 0);
    loop {
        next_poll(PERIOD).await;
        let Some(cluster) = followed.current(layout) else {
            continue;
        };
        since_short += 1;
        for (index, member) in (0..).zip(cluster.member_names()) {
            if !has_room(&layout.store(&member)) {
                since_short = 0;
            } else if is_time_to_ask(since_short)
                && let Err(error) = lift(layout, &cluster.client_url(index)).await
            {
                tracing::debug!(member, %error, "its alarms are not known");
            }
        }
    }
}

/// An alarm is likely in the first polls after a start or a short disk. Later it takes a disk that
/// was full only between two polls.
fn is_time_to_ask(polls_since_short: u64) -> bool {
    polls_since_short <= SELDOM || polls_since_short.is_multiple_of(SELDOM)
}

/// The member's own alarm. A store that is over its quota refuses to grow all the same, and raises
/// it again.
async fn lift(layout: &Layout, url: &str) -> Result<()> {
    let access = Access::own(layout)?;
    let status = access.status(url).await?;
    let member_id = status.header.map_or(0, |header| header.member_id);
    if status
        .errors
        .iter()
        .any(|alarm| alarm.contains("NOSPACE") && alarm.contains(&member_id.to_string()))
    {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id,
            alarm: AlarmType::Nospace.into(),
        };
        in_time(
            "lift the alarm",
            TIMEOUT,
            MaintenanceClient::new(access.connect(url).await?).alarm(request),
        )
        .await?;
        tracing::info!(url, "lifted the store's alarm: the disk has room");
    }
    Ok(())
}
