//! Removes images that nobody uses when the disk fills up: those that have not been used for
//! longest first, until enough is free again.

use std::collections::HashMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_client::events::EventType;
use keelson_process::BoxError;
use nodeagent_host::machine::readings::Disk;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use nodeagent_pods::context::Context;
use nodeagent_resources::events;
use nodeagent_runtime::{Container, ContainerFilter, Error, Image};
use tokio::sync::{mpsc, oneshot};

/// A check costs next to nothing.
const PERIOD: Duration = Duration::from_secs(60);

/// The kubelet's `--image-gc-…` flags.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Per cent of the disk in use at which removal begins.
    pub high: u8,
    /// Per cent at which it ends.
    pub low: u8,
    /// An image is kept for this long after it came.
    pub minimum_age: SignedDuration,
}

/// What is remembered of an image, by its id.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Record {
    since: Timestamp,
    last_used: Option<Timestamp>,
}

/// Completed when all images are gone that nobody uses.
type CollectRequest = oneshot::Sender<()>;

/// For who cannot wait until the disk is as full as the policy has it.
#[derive(Clone)]
pub struct Collector {
    requests: mpsc::Sender<CollectRequest>,
}

impl Collector {
    pub fn new() -> (Collector, mpsc::Receiver<CollectRequest>) {
        let (requests, heard) = mpsc::channel(1);
        (Collector { requests }, heard)
    }

    /// Returns when it is done, or nobody is left to do it.
    pub async fn remove_unused(&self) {
        let (done, response) = oneshot::channel();
        if self.requests.send(done).await.is_ok() {
            let _ = response.await;
        }
    }
}

/// Runs until the process stops. It can be called again after a panic.
pub(crate) async fn keep(
    context: Context,
    policy: Policy,
    requests: &mut mpsc::Receiver<CollectRequest>,
) -> Result<(), BoxError> {
    let mut known = HashMap::new();
    let mut request = None;
    loop {
        if let Err(error) = collect(&context, policy, &mut known, request.is_some()).await {
            tracing::warn!(%error, "cannot remove unused images");
            warn(&context, "ImageGCFailed", &error.to_string());
        }
        // The caller may have gone.
        let _ = request
            .take()
            .map(|request: CollectRequest| request.send(()));
        tokio::select! {
            () = tokio::time::sleep(PERIOD) => {}
            Some(heard) = requests.recv() => request = Some(heard),
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

fn warn(context: &Context, reason: &str, message: &str) {
    context.recorder.event(
        &events::of_node(&context.node.name),
        EventType::Warning,
        reason,
        message,
    );
}

async fn collect(
    context: &Context,
    policy: Policy,
    known: &mut HashMap<String, Record>,
    everything: bool,
) -> Result<(), Error> {
    let images = context.runtime.images().await?;
    let containers = context.runtime.image_users().await?;
    let now = Timestamp::now();
    remember(known, &images, &containers, now);
    if everything {
        // The minimum age protects an image between its pull and its container. One that has had
        // its container is past that.
        let all = context
            .runtime
            .containers(&ContainerFilter::default())
            .await?;
        for image in images.iter().filter(|image| is_used(image, &all)) {
            known
                .entry(image.config_digest.clone())
                .and_modify(|record| record.since = Timestamp::UNIX_EPOCH);
        }
    }
    let directory = context.runtime.image_directory().await?;
    let path = directory.to_owned();
    let disk = blocking_within("the disk of the images", FILE_SYSTEM_TIMEOUT, move || {
        Disk::read(&path)
    })
    .await;
    let disk = disk
        .flatten()
        .map_err(Error::io("reading the size of", directory))?;
    let wanted = if everything {
        Some(u64::MAX)
    } else {
        excess(disk, policy)
    };
    let Some(wanted) = wanted else { return Ok(()) };

    let mut freed = 0;
    for image in removable(&images, known, policy, now) {
        if freed >= wanted {
            break;
        }
        context.runtime.remove_image(&image.reference).await?;
        tracing::info!(
            image = image.reference,
            bytes = image.size,
            "removed: the disk is filling up and the image was unused"
        );
        known.remove(&image.config_digest);
        freed += image.size;
    }
    if freed < wanted && !everything {
        let message = format!(
            "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found {freed} bytes eligible to free."
        );
        tracing::warn!("{message}");
        warn(context, "FreeDiskSpaceFailed", &message);
    }
    Ok(())
}

/// Bytes to free, where there is too little space left.
fn excess(disk: Disk, policy: Policy) -> Option<u64> {
    let used = 100 - (disk.available * 100).checked_div(disk.capacity)?.min(100);
    let to_be_free = disk.capacity / 100 * u64::from(100 - policy.low.min(100));
    (used >= u64::from(policy.high))
        .then(|| to_be_free.saturating_sub(disk.available))
        .filter(|bytes| *bytes > 0)
}

fn is_used(image: &Image, containers: &[Container]) -> bool {
    containers
        .iter()
        .any(|container| image.names.contains(&container.image_id))
}

fn remember(
    known: &mut HashMap<String, Record>,
    images: &[Image],
    containers: &[Container],
    now: Timestamp,
) {
    known.retain(|id, _| images.iter().any(|image| image.config_digest == *id));
    for image in images {
        let record = known.entry(image.config_digest.clone()).or_insert(Record {
            since: now,
            last_used: None,
        });
        if is_used(image, containers) {
            record.last_used = Some(now);
        }
    }
}

/// Returns the images that may be removed, in the order of their removal.
fn removable<'a>(
    images: &'a [Image],
    known: &HashMap<String, Record>,
    policy: Policy,
    now: Timestamp,
) -> Vec<&'a Image> {
    let mut found: Vec<(Record, &Image)> = images
        .iter()
        .filter(|image| !image.is_pinned)
        .filter_map(|image| Some((*known.get(&image.config_digest)?, image)))
        .filter(|(record, _)| {
            record.last_used != Some(now) && now.duration_since(record.since) >= policy.minimum_age
        })
        .collect();
    found.sort_by_key(|(record, _)| (record.last_used, record.since));
    found.into_iter().map(|(_, image)| image).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::at;

    const POLICY: Policy = Policy {
        high: 85,
        low: 80,
        minimum_age: SignedDuration::from_secs(120),
    };

    #[test]
    fn removal_begins_at_the_high_mark_and_ends_at_the_low_one() {
        for (available, bytes) in [(500, None), (160, None), (159, Some(41)), (0, Some(200))] {
            assert_eq!(
                excess(
                    Disk {
                        capacity: 1000,
                        available
                    },
                    POLICY
                ),
                bytes,
                "{available}"
            );
        }
        assert_eq!(
            excess(
                Disk {
                    capacity: 0,
                    available: 0
                },
                POLICY
            ),
            None
        );
    }

    #[test]
    fn the_longest_unused_goes_first_and_young_ones_stay() {
        let image = |name: &str| Image {
            is_pinned: false,
            reference: name.to_owned(),
            image_id: name.to_owned(),
            digest: name.to_owned(),
            config_digest: name.to_owned(),
            names: vec![name.to_owned()],
            size: 1,
        };
        let images = ["used", "old", "older", "never", "young"].map(image);
        let record = |since, last_used: Option<i64>| Record {
            since: at(since),
            last_used: last_used.map(at),
        };
        let known = HashMap::from([
            ("used".to_owned(), record(0, Some(1000))),
            ("old".to_owned(), record(0, Some(500))),
            ("older".to_owned(), record(0, Some(400))),
            ("never".to_owned(), record(700, None)),
            ("young".to_owned(), record(900, None)),
        ]);
        let order = removable(&images, &known, POLICY, at(1000));
        assert_eq!(
            order
                .iter()
                .map(|image| image.reference.as_str())
                .collect::<Vec<_>>(),
            ["never", "older", "old"]
        );
    }
}
