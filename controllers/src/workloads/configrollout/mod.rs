//! The config rollout controller: a workload that asks for it rolls when a ConfigMap or Secret that
//! it uses changes.
//!
//! Kubernetes leaves running pods as they are, with the values with which they began. A Deployment,
//! StatefulSet or DaemonSet with the annotation [`ROLL_ON_CONFIG_CHANGE`] set to `"true"` gets an
//! annotation in its pod template at each change, which makes a rollout like any other: it keeps to
//! the workload's strategy, and is in its history.

mod content;
mod reconcile;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use keelson_client::informer::Informer;
use keelson_objects::keys::ROLL_ON_CONFIG_CHANGE;
use tokio::sync::OnceCell;

use crate::framework::{Context, Entry, Shared, entry, follow};
use crate::objects::meta;
use content::Contents;
use reconcile::Rollouts;

const CONTROLLER: &str = "config-rollout-controller";
const WORKERS: usize = 2;

pub const ENTRY: Entry = Entry {
    name: CONTROLLER,
    prepare: |_| entry::ready(start),
};

/// A kind that rolls its pods when their template changes.
trait Rolling: Shared {
    fn template(&self) -> &PodTemplateSpec;

    fn asks(&self) -> bool {
        meta::annotation(self.metadata(), ROLL_ON_CONFIG_CHANGE) == Some("true")
            && self.metadata().deletion_timestamp.is_none()
    }
}

impl Rolling for Deployment {
    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
}

impl Rolling for StatefulSet {
    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
}

impl Rolling for DaemonSet {
    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
}

/// Followed only once somebody asks.
type Known = Arc<OnceCell<Contents>>;

async fn start(context: Arc<Context>) {
    let contents = Known::default();
    start_for::<Deployment>(&context, &contents).await;
    start_for::<StatefulSet>(&context, &contents).await;
    start_for::<DaemonSet>(&context, &contents).await;
}

async fn start_for<O: Rolling>(context: &Arc<Context>, contents: &Known) {
    let queue = context.queue();
    let workloads: Informer<O> = context.informer();
    workloads.synced().await;
    let controller = Arc::new(Rollouts::new(
        context,
        workloads.clone(),
        contents.clone(),
        queue.clone(),
    ));
    context.start_workers(CONTROLLER, WORKERS, &queue, controller);
    context.spawn_vital(CONTROLLER, follow::objects(workloads, queue));
}
