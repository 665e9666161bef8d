//! Tells the scheduler how much room the node has for images, and makes room when the disk runs
//! short.
//!
//! Retired copies go first, then the volumes of deleted claims, and then scheduled snapshots: the
//! oldest first, and one at a time. Deleted claims also give way to a volume that is to be created
//! or to grow.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::{shape, state_of};
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_client::{Patch, reference};
use keelson_process::BoxError;
use keelson_volumes::storage::sized::{ROOM, Room};
use keelson_volumes::storage::snapshots::{GIVEN_UP, SCHEDULED};
use nodeagent_host::machine::pressure::Readings;
use nodeagent_resources::volumes::{kernel, provision, room};
use nodeagent_volumes::moves::Transit;
use nodeagent_volumes::sized::{Pool, Usage, find_mkfs};
use serde_json::json;

use super::shared::Shared;
use crate::directories::{end_period, is_wanted};

const POLL: Duration = Duration::from_secs(2);
const POLL_WITHOUT_POOL: Duration = Duration::from_secs(20);
const CREATION_TIME: Duration = Duration::from_secs(10);
/// The time after which the warning event is repeated, since events expire after an hour.
const REPEAT_EVENT: Duration = Duration::from_secs(1800);

/// Returns true if two amounts of room differ by enough to measure or to report again.
fn differ(one: u64, other: u64) -> bool {
    one.abs_diff(other) > (one.min(other) / 32).max(16 << 20)
}

#[derive(Default)]
struct Watcher {
    usage: Usage,
    /// The bytes of the images that are arriving from other nodes.
    incoming: u64,
    /// The state at which `usage` was measured: the free bytes of the disk and of the pool, and the
    /// number of changes to the objects.
    measured_at: Option<([u64; 2], u64)>,
    warned_at: Option<Instant>,
    /// Since when a volume has needed the room of deleted claims.
    needed_since: Option<Instant>,
}

pub async fn watch(shared: &Shared) {
    let name = shared.context.node.name.clone();
    let mut registrations = shared.nodes.subscribe_to(move |node| {
        node.metadata.name.as_ref() == Some(&name) && Room::of(&node.metadata.annotations).is_none()
    });
    let (mut watcher, mut changes) = (Watcher::default(), shared.volumes.subscribe());
    loop {
        let has_pool = watcher.check(shared).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot report the room for sized volumes, trying again");
            watcher.measured_at = None;
            true
        });
        if has_pool {
            tokio::time::sleep(POLL).await;
            changes.take_ready();
            registrations.take_ready();
            continue;
        }
        tokio::select! {
            Some(_) = changes.batch() => {}
            Some(_) = registrations.batch() => {}
            () = tokio::time::sleep(POLL_WITHOUT_POOL) => {}
        }
    }
}

fn count_changes(shared: &Shared) -> u64 {
    shared.volumes.store().changes()
        + shared
            .contents
            .get()
            .map_or(0, |contents| contents.store().changes())
}

/// Returns the readings of the disk, and the free bytes of the pool if there is one.
fn read_levels(pool: &Pool) -> io::Result<(Readings, Option<u64>)> {
    let of_pool = pool
        .root()?
        .map(|root| Readings::of_disk(&root))
        .transpose()?;
    Ok((
        Readings::of_disk(pool.nearest_directory())?,
        of_pool.map(|readings| readings.disk.free),
    ))
}

impl Watcher {
    /// Measures the space if needed, frees some if the disk is short, and updates the Node. Returns
    /// true if the node has a pool.
    async fn check(&mut self, shared: &Shared) -> Result<bool, BoxError> {
        let Some(node) = shared.nodes.get("", &shared.context.node.name) else {
            return Ok(false);
        };
        let changes = count_changes(shared);
        let (mut disk, in_pool) = shared
            .on_disk("", |images, _| read_levels(&images.pool))
            .await?;
        let levels = [disk.disk.free, in_pool.unwrap_or(0)];
        let is_stale = self.measured_at.is_none_or(|(then, seen)| {
            seen != changes || differ(then[0], levels[0]) || differ(then[1], levels[1])
        });
        let reported = Room::of(&node.metadata.annotations);
        let is_at_rest = !is_stale && self.needed_since.is_none() && !self.is_short(shared, disk);
        if is_at_rest && in_pool.is_some() && matches!(reported, Some(Room::Bytes(_))) {
            return Ok(true);
        }
        let (volumes, contents) = (shared.own_volumes(), shared.own_contents());
        // The space of volumes and snapshots that have gone from these lists must show in the
        // measurement, or more would be erased than is needed.
        if is_stale || changes != count_changes(shared) {
            let measure = |pool: &Pool| {
                let incoming = pool
                    .root()?
                    .map_or(Ok(0), |root| Transit::new(&root).incoming_image_bytes())?;
                Ok((pool.trim()?, incoming, read_levels(pool)?.0))
            };
            (self.usage, self.incoming, disk) = shared
                .on_disk("", move |images, _| measure(&images.pool))
                .await?;
            self.measured_at = Some((levels, changes));
        }
        if in_pool.is_some() {
            self.make_room(
                shared,
                &node,
                self.is_short(shared, disk),
                &volumes,
                &contents,
            )
            .await?;
        }
        let taken = volumes
            .iter()
            .map(|volume| self.length(volume))
            .sum::<u64>()
            + self.usage.standby_bytes;
        let room = obstacle().map_or(
            Room::Bytes(self.usage.room + self.incoming + taken),
            Room::Unusable,
        );
        let is_reported = match (reported, &room) {
            (Some(Room::Bytes(reported)), Room::Bytes(now)) => {
                !differ(reported.saturating_sub(taken), now - taken)
            }
            (reported, _) => reported.as_ref() == Some(&room),
        };
        if !is_reported {
            let patch =
                Patch::Merge(json!({"metadata": {"annotations": {ROOM: json!(room).to_string()}}}));
            shared
                .context
                .client
                .all::<Node>()
                .patch(&shared.context.node.name, &patch)
                .await?;
        }
        Ok(in_pool.is_some())
    }

    fn is_short(&self, shared: &Shared, mut readings: Readings) -> bool {
        readings.disk.free = readings.disk.free.saturating_sub(self.usage.promised);
        room::is_short(readings, &shared.thresholds)
    }

    fn length(&self, volume: &PersistentVolume) -> u64 {
        volume
            .metadata
            .name
            .as_ref()
            .and_then(|name| self.usage.lengths.get(name))
            .copied()
            .unwrap_or(0)
    }

    /// Returns how many more bytes a volume needs to be created or to grow.
    fn lack(&self, volume: &PersistentVolume) -> Option<u64> {
        let shape = shape(volume).filter(|_| is_wanted(volume))?;
        let first = (provision::annotation(volume) == Some("true")).then_some(shape.capacity);
        shape
            .mode
            .image_bytes(state_of(volume).image.grow_to.or(first)?)
            .checked_sub(self.length(volume))
    }

    async fn make_room(
        &mut self,
        shared: &Shared,
        node: &Node,
        is_short: bool,
        volumes: &[Arc<PersistentVolume>],
        contents: &[Arc<VolumeSnapshotContent>],
    ) -> Result<(), BoxError> {
        let (context, mut released) = (&shared.context, room::released(volumes.iter()));
        if is_short && crate::retired::give_way(context).await? {
            self.measured_at = None;
            return Ok(());
        }
        if !is_short {
            self.warned_at = None;
            released.retain(|volume| self.length(volume) > 0);
            let attainable = self.usage.room + 1
                ..=self.usage.room
                    + released
                        .iter()
                        .map(|volume| self.length(volume))
                        .sum::<u64>();
            let is_needed = volumes
                .iter()
                .filter_map(|volume| self.lack(volume))
                .any(|lack| attainable.contains(&lack));
            // An image that is being formatted has taken its room, and has no name yet.
            self.needed_since = is_needed.then(|| self.needed_since.unwrap_or_else(Instant::now));
            if self
                .needed_since
                .is_none_or(|since| since.elapsed() < CREATION_TIME)
            {
                return Ok(());
            }
        } else if self
            .warned_at
            .is_none_or(|time| time.elapsed() > REPEAT_EVENT)
        {
            self.warned_at = Some(Instant::now());
            let message = "The disk of the volumes is short of room. Deleted claims are erased, and then scheduled snapshots";
            context
                .recorder
                .warning(&reference(node), "VolumeRoomShort", message);
        }
        if let Some(oldest) = room::next_to_go(&released, Timestamp::now()) {
            self.needed_since = Some(Instant::now());
            end_period(context, oldest).await;
        } else if let Some(oldest) =
            next_snapshot_to_go(contents).filter(|_| is_short && released.is_empty())
        {
            let message =
                "The scheduled snapshot is deleted early, because its disk is short of room";
            context
                .recorder
                .warning(&oldest.spec.volume_snapshot_ref, "ErasedForRoom", message);
            let patch = Patch::Merge(json!({"metadata": {"annotations": {GIVEN_UP: "true"}}}));
            context
                .client
                .all::<VolumeSnapshotContent>()
                .patch(oldest.metadata.name.as_deref().unwrap_or_default(), &patch)
                .await?;
        }
        Ok(())
    }
}

/// Picks the oldest scheduled snapshot, unless that one is being deleted already, which may free
/// enough.
fn next_snapshot_to_go(
    contents: &[Arc<VolumeSnapshotContent>],
) -> Option<&Arc<VolumeSnapshotContent>> {
    let has = |map: &Option<std::collections::BTreeMap<String, String>>, key: &str| {
        map.as_ref().is_some_and(|map| map.contains_key(key))
    };
    let scheduled = contents
        .iter()
        .filter(|it| has(&it.metadata.labels, SCHEDULED) && it.spec.deletion_policy == "Delete");
    let oldest = scheduled
        .filter(|it| it.status.ready_to_use == Some(true))
        .min_by_key(|it| it.status.creation_time)?;
    (!has(&oldest.metadata.annotations, GIVEN_UP) && oldest.metadata.deletion_timestamp.is_none())
        .then_some(oldest)
}

/// Returns what the host lacks for images, if anything. XFS may be a module, which is loaded only
/// with the first image.
fn obstacle() -> Option<String> {
    let has_xfs = || Path::new("/sys/fs/xfs").exists() || Path::new("/proc/modules").exists();
    if !kernel::mounts_images() || !has_xfs() {
        return Some("the kernel must be Linux 5.10 or later, with XFS".to_owned());
    }
    if !Path::new("/dev/loop-control").exists() {
        return Some("/dev/loop-control is missing: type `modprobe loop`".to_owned());
    }
    find_mkfs().err().map(|error| error.to_string())
}
