//! The metrics of what is stored, which are worked out when somebody reads them.

use std::sync::Arc;
use std::time::Duration;

use apiserver_handlers::aggregation::Remotes;
use apiserver_pipeline::Pipeline;
use apiserver_storage::Store;
use keelson_grpc::etcdserverpb::StatusRequest;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_process::metrics::{Gauges, Metrics};

/// Metrics are needed most when the store does not respond.
const TIMEOUT: Duration = Duration::from_secs(1);

static OBJECTS: Gauges = Gauges::new("apiserver_storage_objects", "Stored objects", &["resource"]);
static SIZE: Gauges = Gauges::new(
    "apiserver_storage_size_bytes",
    "The size of the store's database on disk",
    &["storage_cluster_id"],
);
static OBJECT_MEMORY: Gauges = Gauges::new(
    "keelson_apiserver_object_memory_bytes",
    "The memory that the cluster's objects take, by estimate",
    &[],
);
static OBJECT_MEMORY_LIMIT: Gauges = Gauges::new(
    "keelson_apiserver_object_memory_limit_bytes",
    "The memory of objects at which creates are rejected",
    &[],
);
static UNAVAILABLE: Gauges = Gauges::new(
    "aggregator_unavailable_apiservice",
    "Whether an extension API server is unavailable",
    &["name"],
);

pub fn register(metrics: &Metrics, pipeline: &Arc<Pipeline>) {
    let (pipeline, remotes) = (Arc::downgrade(pipeline), Remotes::default());
    metrics.on_scrape(move || {
        let Some(pipeline) = pipeline.upgrade() else {
            return;
        };
        OBJECTS.clear();
        let kinds = pipeline.registry.present();
        for kind in kinds.iter().filter(|kind| kind.has_own_storage()) {
            let resource = format!("{}.{}", kind.resource, kind.group);
            OBJECTS.set(
                &[resource.trim_end_matches('.')],
                pipeline.cache.snapshot(kind).len() as f64,
            );
        }
        let usage = pipeline.cache.memory().usage();
        OBJECT_MEMORY.set(&[], usage.used as f64);
        OBJECT_MEMORY_LIMIT.set(&[], usage.limit as f64);
        super::backups::measure(&pipeline);
        UNAVAILABLE.clear();
        for remote in remotes.all(&pipeline.cluster()) {
            UNAVAILABLE.set(&[&remote.name], u8::from(!remote.is_available).into());
        }
    });
}

pub async fn measure_size(store: &Store) {
    let status = async {
        let channel = store.endpoints().connect().await.ok()?.channel;
        MaintenanceClient::new(channel)
            .status(StatusRequest {})
            .await
            .ok()
    };
    match tokio::time::timeout(TIMEOUT, status).await {
        Ok(Some(status)) => SIZE.set(&["etcd-0"], status.get_ref().db_size as f64),
        _ => SIZE.clear(),
    }
}
