//! Warns of a directory volume that holds more than its claim has asked for.
//!
//! Measuring means walking through the volumes. So they are measured again only when their disk has
//! lost as much room as the fullest had left, and never for more than a hundredth of the time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{capacity_bytes, image_mode};
use nodeagent_host::machine::pressure::Readings;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::claimed::path_on_node;
use nodeagent_runtime::Space;

use crate::directories::{is_wanted, subject};

const POLL: Duration = Duration::from_secs(10);
/// Other files may have gone while a volume has grown, and events expire after an hour.
const MAX_INTERVAL: Duration = Duration::from_secs(3000);

pub async fn run(context: &Context, volumes: &Informer<PersistentVolume>) {
    let (directories, mut changes) = (context.directories(), volumes.subscribe());
    // These are the volumes that were measured last, the free bytes below which they are measured
    // again, and the time.
    let (mut measured, mut level, mut last) = (Vec::new(), 0, Instant::now());
    loop {
        let is_meant = |volume: &&Arc<PersistentVolume>| {
            directories.keeps(volume) && image_mode(volume).is_none() && is_wanted(volume)
        };
        let own = Vec::from_iter(volumes.store().values().filter(is_meant).cloned());
        if own.is_empty() {
            let Some(_) = changes.batch().await else {
                return;
            };
            continue;
        }
        changes.take_ready();
        tokio::time::sleep(POLL).await;
        let folder = directories.folder();
        let disk = blocking_within("the use of the volumes", FILE_SYSTEM_TIMEOUT, move || {
            Readings::of_disk(&folder)
        });
        let Ok(free) = disk.await.flatten().map(|readings| readings.disk.free) else {
            continue;
        };
        let names = Vec::from_iter(own.iter().map(|volume| volume.metadata.name.clone()));
        if names != measured || free < level || last.elapsed() > MAX_INTERVAL {
            (measured, last) = (names, Instant::now());
            level = free.saturating_sub(measure(context, &own).await);
            tokio::time::sleep(last.elapsed() * 100).await;
        }
    }
}

/// Warns of the volumes that are beyond their capacity, and returns the fewest bytes that one of
/// the others has left.
async fn measure(context: &Context, volumes: &[Arc<PersistentVolume>]) -> u64 {
    let mut least = u64::MAX;
    for volume in volumes {
        let Ok(used) = Space::measure(path_on_node(volume).unwrap_or_default()).await else {
            continue;
        };
        if let Some(left) = capacity_bytes(volume).checked_sub(used.bytes) {
            least = least.min(left);
            continue;
        }
        let message = format!(
            "The volume holds {} MiB, more than its claim asks for, and can fill its node's disk. Raise the request; `keelson volume \
             convert` enforces it",
            used.bytes.div_ceil(1 << 20)
        );
        context
            .recorder
            .warning(&subject(volume), "VolumeBeyondRequest", message);
    }
    least
}
