//! The HorizontalPodAutoscaler controller: as many replicas as bring the metrics to their targets.

mod adapters;
mod count;
mod limits;
mod metrics;
mod reconcile;
mod status;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::framework::{Context, Entry, entry, follow};
use crate::objects::Pod;
use crate::options::Autoscaling;
use reconcile::Autoscalers;

#[derive(Clone, Copy, Debug)]
struct Settings {
    period: Duration,
    downscale_stabilization: Duration,
    tolerance: f64,
    cpu_initialization: Duration,
    initial_readiness: Duration,
}

impl From<&Autoscaling> for Settings {
    fn from(options: &Autoscaling) -> Self {
        Self {
            period: options.horizontal_pod_autoscaler_sync_period,
            downscale_stabilization: options.horizontal_pod_autoscaler_downscale_stabilization,
            tolerance: options.horizontal_pod_autoscaler_tolerance,
            cpu_initialization: options.horizontal_pod_autoscaler_cpu_initialization_period,
            initial_readiness: options.horizontal_pod_autoscaler_initial_readiness_delay,
        }
    }
}

pub const ENTRY: Entry = Entry {
    name: "horizontal-pod-autoscaler-controller",
    prepare: |options| {
        let workers = options
            .concurrency
            .concurrent_horizontal_pod_autoscaler_syncs;
        let settings = Settings::from(&options.autoscaling);
        entry::ready(move |context| start(context, workers, settings))
    },
};

async fn start(context: Arc<Context>, workers: usize, settings: Settings) {
    let queue = context.queue();
    let scalers: Informer<HorizontalPodAutoscaler> =
        context.own_informer(InformerOptions::default());
    let controller = Arc::new(Autoscalers::new(&context, scalers.clone(), settings));
    scalers.synced().await;
    context.informer::<Pod>().synced().await;
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(ENTRY.name, follow_scalers(scalers, queue));
}

/// Queues those that are new or want something else. After that they come by themselves, as long as
/// they are there.
async fn follow_scalers(scalers: Informer<HorizontalPodAutoscaler>, queue: WorkQueue<ObjectKey>) {
    let changed = |old: Option<&HorizontalPodAutoscaler>, new: &HorizontalPodAutoscaler| {
        if old.is_none_or(|old| old.spec != new.spec || old.uid() != new.uid()) {
            queue.add(new.key());
        }
    };
    follow::changes(&scalers, &scalers, &queue, changed).await;
}
