//! Follows the volumes whose standby this node is: reports on their copies, decides on failovers,
//! and retires copies that are left over.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::ListOptions;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::local_volumes::{annotate, state_of};
use keelson_client::storage::claim_of;
use keelson_process::BoxError;
use keelson_process::metrics::Gauges;
use keelson_volumes::replica::{self, Holding};
use keelson_volumes::standby::{NODE, REPORT, Report};
use nodeagent_host::untrusted::blocking_within;
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::directories::owner_of;
use nodeagent_resources::volumes::standbys::{Incoming, fetch};
use nodeagent_volumes::kernel::boot_time;
use nodeagent_volumes::standby::Copies;
use serde_json::json;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use super::verdicts::Verdicts;
use crate::moves::Mover;

const POLL: Duration = Duration::from_secs(2);
/// How long the loop waits for work on one copy. The work goes on after that, but the other copies
/// no longer wait for it.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
/// A copy is retired when no volume has asked for it for this long. During a switch, both caches
/// can lack its volume.
const RETIRE_AFTER: Duration = Duration::from_secs(10);
/// A copy that could not be retired, or must not be, is checked again after this time.
const RETIRE_AGAIN: Duration = Duration::from_secs(300);

static LAG: Gauges = Gauges::new(
    "keelson_volume_standby_lag_seconds",
    "Age of the standby copy that this node keeps of a claim, which is absent while there is no whole copy",
    &["namespace", "persistentvolumeclaim"],
);

async fn on_disk<T: Send + 'static>(
    context: &Context,
    name: &str,
    work: impl FnOnce(Copies<'_>, &str) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (images, own) = (context.images(), name.to_owned());
    blocking_within(
        &format!("the standby copy {name}"),
        DISK_TIMEOUT,
        move || work(Copies(&images), &own),
    )
    .await?
}

/// Reports on the copies whenever they or their volumes change. The watch in `watched` outlives a
/// restart of this loop, and a node that has never been a standby does not open it.
pub async fn run(mover: &Mover, watched: &SetOnce<Informer<PersistentVolume>>) {
    let (context, standbys) = (&mover.context, &mover.context.provision.standbys);
    let selector = format!("{NODE}={}", context.node.name);
    if matches!(
        on_disk(context, "", |copies, _| copies.names()).await,
        Ok(None)
    ) {
        // After the disk was replaced, volumes still have the reports on the old disk's copies,
        // which must be corrected.
        let paired = context
            .client
            .all::<PersistentVolume>()
            .list(&ListOptions::labels(selector.clone()))
            .await;
        if paired.is_ok_and(|paired| paired.items.is_empty()) {
            standbys.changed.notified().await;
        }
    }
    let own = InformerOptions::default().labels(selector);
    if !watched.initialized() {
        // Only this loop sets it.
        let _ = watched.set(Informer::start(
            &context.client,
            own,
            &context.process.shutdown,
        ));
    }
    let volumes = watched.wait().await;
    let (mut changes, mut left_over, mut verdicts) =
        (volumes.subscribe(), HashMap::new(), Verdicts::default());
    while volumes.synced().await {
        let (all, mut lags) = (
            Vec::from_iter(volumes.store().values().cloned()),
            Vec::new(),
        );
        for volume in &all {
            match report(context, volumes, volume, &mut verdicts).await {
                Ok(lag) => lags.extend(claim_of(volume).zip(lag)),
                Err(error) => {
                    tracing::info!(volume = volume.metadata.name, %error, "cannot report on a standby copy, trying again")
                }
            }
        }
        LAG.clear();
        for (claim, lag) in lags {
            LAG.set(
                &[&claim.namespace, &claim.name].map(|text| text.as_deref().unwrap_or_default()),
                lag,
            );
        }
        verdicts.sweep(volumes);
        left_over = sweep(mover, volumes, &left_over).await;
        tokio::select! {
            batch = changes.batch() => if batch.is_none() { return },
            () = standbys.changed.notified() => {}
            () = sleep(POLL), if !all.is_empty() || !left_over.is_empty() => {}
        }
    }
}

/// Writes the volume's report if that has changed. Returns the copy's lag in seconds.
async fn report(
    context: &Context,
    volumes: &Informer<PersistentVolume>,
    object: &PersistentVolume,
    verdicts: &mut Verdicts,
) -> Result<Option<f64>, BoxError> {
    let volume = state_of(object);
    let claim = owner_of(object);
    let read = move |copies: Copies<'_>, name: &str| {
        if copies.0.pool.has_failed() {
            return Ok(Default::default());
        }
        claim
            .iter()
            .try_for_each(|claim| copies.note_owner(name, claim))?;
        Ok((copies.holding(name)?, copies.checks(name)?))
    };
    let (found, checks) = on_disk(context, &volume.name, read).await?;
    let (holding, now) = (
        Holding {
            proof: context.provision.standbys.session(&volume.name).proof,
            ..found
        },
        boot_time(),
    );
    let mut report = Report {
        checks,
        ..replica::report(&volume, &holding, now)
    };
    report.verdict = verdicts.poll(context, volumes, &volume)?.or(report.verdict);
    if volume.report.as_ref() != Some(&report) {
        match annotate(&context.client, object, json!({REPORT: report})).await {
            // After a conflict, a newer version of the volume is on its way here.
            Err(error) if !error.is_conflict() => return Err(error.into()),
            _ => {}
        }
    }
    let estimate = holding
        .time(&volume)
        .map(|time| (Timestamp::now().as_second() - time).max(0) as f64);
    Ok(holding
        .lag(&volume, now)
        .map(|lag| lag.as_secs_f64())
        .or(estimate))
}

/// Retires the copies that no volume has asked for long enough. Returns all such copies, each with
/// the time at which it is to be retired; `before` is the last result.
async fn sweep(
    mover: &Mover,
    volumes: &Informer<PersistentVolume>,
    before: &HashMap<String, Instant>,
) -> HashMap<String, Instant> {
    let (context, mut left_over) = (&mover.context, HashMap::new());
    let mut names = on_disk(context, "", |copies, _| copies.names())
        .await
        .ok()
        .flatten()
        .unwrap_or_default();
    names.extend(context.provision.standbys.incoming.lock().keys().cloned());
    names.sort();
    names.dedup();
    for name in names
        .into_iter()
        .filter(|name| volumes.get("", name).is_none())
    {
        // A primary that has died after a handover leaves its session open, and the copy locked.
        let Incoming {
            over, generation, ..
        } = context.provision.standbys.session(&name);
        if mover
            .volumes
            .get("", &name)
            .is_some_and(|own| state_of(&own).generation() > generation)
        {
            over.cancel();
        }
        let mut due = before
            .get(&name)
            .copied()
            .unwrap_or(Instant::now() + RETIRE_AFTER);
        if due <= Instant::now() {
            due = Instant::now() + RETIRE_AGAIN;
            if let Err(error) = retire(context, &name).await {
                tracing::warn!(volume = name, %error, "cannot retire a standby copy, trying again");
            }
        }
        left_over.insert(name, due);
    }
    left_over
}

async fn retire(context: &Context, name: &str) -> Result<(), BoxError> {
    let volume = state_of(&fetch(&context.client, name).await?.unwrap_or_default());
    let Holding {
        record,
        image_generation,
        ..
    } = on_disk(context, name, |copies, name| copies.holding(name)).await?;
    let given_up = replica::given_up(&volume, record.as_ref());
    let is_switching = image_generation.is_none()
        && record.is_none_or(|record| volume.explains_standby_at_home(record.generation));
    if volume.standby() == Some(&context.node.name)
        || (volume.node == context.node.name && is_switching)
    {
        return Ok(());
    }
    context
        .provision
        .standbys
        .incoming
        .lock()
        .remove(name)
        .unwrap_or_default()
        .over
        .cancel();
    Ok(on_disk(context, name, move |copies, name| {
        copies.retire(name, given_up.as_ref())
    })
    .await?)
}
