//! The agent's part in volumes of the class `sized` and their snapshots.
//! [`keelson_volumes::storage::sized`] describes the protocol.
//!
//! Empty images are created, mounted and removed [like
//! directories](nodeagent_resources::volumes::provision). All other work is a [`Job`].

mod plan;
mod room;
mod set_aside;
mod shared;
mod snapshots;
mod volumes;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use keelson_client::ListOptions;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::local_volumes::image_mode;
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_process::{Backoff, BoxError, supervised};
use keelson_volumes::storage::directories::NODE;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use nodeagent_volumes::sized::Scratch;
use plan::{Findings, Job};
pub use shared::Shared;
use tokio::time::{Instant, sleep};

/// How often the disk is checked for a file system that has shut down, and failed jobs for the end
/// of their back-off.
const POLL: Duration = Duration::from_secs(5);
/// The back-off of a failed job. A failing snapshot may pause pods each time, so attempts must
/// become rare.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// The wait after a job, so that its writes reach the caches. Running the job again would do no
/// harm.
const CACHE_LAG: Duration = Duration::from_millis(200);

/// Maintains the node's sized volumes and reports its space, until the shutdown.
pub async fn run(shared: Arc<Shared>) {
    if shared.volumes.synced().await {
        tokio::join!(
            supervised!("sized-volumes", run_jobs(&shared)),
            supervised!("sized-room", room::watch(&shared))
        );
    }
}

/// Runs the jobs that the objects and the disk call for, one at a time for each volume and
/// snapshot.
async fn run_jobs(shared: &Shared) {
    let (mut volume_changes, mut content_changes) = (shared.volumes.subscribe(), None);
    let (mut running, mut busy) = (FuturesUnordered::new(), HashSet::new());
    // For each job that has failed, this has the number of its failures and the time of its next
    // attempt.
    let mut failed: HashMap<Job, (u32, Instant)> = HashMap::new();
    let mut expects_pool = has_snapshots(shared).await;
    loop {
        expects_pool |= shared
            .own_volumes()
            .iter()
            .any(|volume| image_mode(volume).is_some());
        let findings = inspect(shared, expects_pool).await;
        if findings.is_some() && content_changes.is_none() {
            let (context, own) = (
                &shared.context,
                InformerOptions::default().labels(format!("{NODE}={}", shared.context.node.name)),
            );
            content_changes = Some(
                shared
                    .contents
                    .get_or_init(|| {
                        Informer::start(&context.client, own, &context.process.shutdown)
                    })
                    .subscribe(),
            );
        }
        expects_pool = findings.is_some();
        let findings = findings.unwrap_or_default();
        let (baselines, snapshots) = (findings.baselines.clone(), findings.snapshots.clone());
        let at_rest = Findings {
            baselines,
            snapshots,
            ..Findings::default()
        };
        let jobs = plan::jobs(&shared.own_volumes(), &shared.own_contents(), findings);
        failed.retain(|job, _| jobs.contains(job));
        for job in jobs {
            let is_due = failed
                .get(&job)
                .is_none_or(|(_, next)| *next <= Instant::now());
            if is_due && !job.subjects().iter().any(|subject| busy.contains(subject)) {
                busy.extend(job.subjects());
                running.push(async move {
                    let outcome = Box::pin(execute(shared, &job)).await;
                    sleep(CACHE_LAG).await;
                    (job, outcome)
                });
            }
        }
        tokio::select! {
            Some((job, outcome)) = running.next() => {
                job.subjects().iter().for_each(|subject| _ = busy.remove(subject));
                let failures = failed.remove(&job).map_or(1, |(failures, _)| failures + 1);
                if let Err(error) = outcome {
                    tracing::warn!(?job, %error, "cannot maintain a sized volume, trying again");
                    failed.insert(job, (failures, Instant::now() + BACKOFF.after(failures)));
                }
            }
            batch = volume_changes.batch() => if batch.is_none() { return },
            Some(_) = async { content_changes.as_mut()?.batch().await } => {}
            () = sleep(POLL), if !failed.is_empty() => {}
            () = until_finding(shared, &at_rest), if expects_pool => {}
        }
    }
}

/// Returns true if the cluster has snapshots on this node, whose disk may have been replaced. The
/// kind need not exist.
async fn has_snapshots(shared: &Shared) -> bool {
    let own = ListOptions::labels(format!("{NODE}={}", shared.context.node.name));
    let listed = tokio::time::timeout(
        POLL,
        shared
            .context
            .client
            .all::<VolumeSnapshotContent>()
            .list(&own),
    )
    .await;
    listed.is_ok_and(|listed| listed.is_ok_and(|list| !list.items.is_empty()))
}

async fn until_finding(shared: &Shared, at_rest: &Findings) {
    sleep(POLL).await;
    while inspect(shared, true).await.as_ref() == Some(at_rest) {
        sleep(POLL).await;
    }
}

/// Refreshes the images' mtimes, and finds the work on the disk. Returns `None` on a node that has
/// no pool, and is not expected to have one.
async fn inspect(shared: &Shared, expects_pool: bool) -> Option<Findings> {
    let (images, mtimes) = (shared.context.images(), shared.mtimes.clone());
    let inspect = move || {
        mtimes.lock().refresh(&images);
        // What cannot be read here is reported when a volume is mounted.
        let [shut_down, converted, baselines, snapshots] = [
            images.shut_down(),
            images.converted(),
            images.baselines(),
            images.snapshots(),
        ]
        .map(Result::unwrap_or_default);
        let findings = Findings {
            shut_down,
            converted,
            baselines,
            snapshots: Some(snapshots.into_iter().collect()),
        };
        (expects_pool || !matches!(images.pool.root(), Ok(None))).then_some(findings)
    };
    blocking_within("the sized volumes", FILE_SYSTEM_TIMEOUT, inspect)
        .await
        .unwrap_or_else(|_| Some(Findings::default()))
}

async fn execute(shared: &Shared, job: &Job) -> Result<(), BoxError> {
    match job.clone() {
        Job::Recover(name) => volumes::recover(shared, &name).await,
        Job::Populate(name) => shared.warn_on_failure(
            &name,
            "ProvisioningFailed",
            volumes::populate(shared, &name).await,
        ),
        Job::Grow(name, capacity) => shared.warn_on_failure(
            &name,
            "VolumeResizeFailed",
            volumes::grow(shared, &name, capacity).await,
        ),
        Job::Operate(name) => volumes::operate(shared, &name).await,
        Job::DropConversion(name) => volumes::drop_conversion(shared, &name).await,
        Job::DropBaseline(name) => {
            shared
                .on_disk(&name, |images, name| {
                    images.discard(Scratch::Baseline(name))
                })
                .await
        }
        Job::Snapshot(names) => snapshots::provide(shared, &names).await,
        Job::CheckSnapshot(name) => snapshots::check(shared, &name).await,
        Job::DeleteSnapshot(name) => snapshots::delete(shared, &name).await,
    }
}
