//! The node lifecycle controller: a node that falls silent is told so, tainted, and in time
//! emptied.

mod doubt;
pub mod eviction;
mod evictor;
mod health;
mod reconcile_node;
mod taints;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use keelson_client::ObjectKey;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::workqueue::WorkQueue;

use crate::framework::{Context, Entry, entry, follow};
use crate::objects::{Pod, meta};
use crate::options::Nodes;
use evictor::Evictor;
use health::Grace;
use reconcile_node::NodeReconciler;
use zones::Pace;

pub const CONTROLLER: &str = "node-controller";
const EVICTION_CONTROLLER: &str = "taint-eviction-controller";

/// Where nodes keep the leases by which they show that they are alive.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

const WORKERS: usize = 4;

/// When a node counts as unhealthy, and how its pods are evicted.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub grace: Grace,
    pub pace: Pace,
    /// A zone whose evictions have stopped is checked so often.
    pub period: Duration,
}

impl From<&Nodes> for Settings {
    fn from(options: &Nodes) -> Self {
        Self {
            grace: Grace {
                monitor: options.node_monitor_grace_period,
                startup: options.node_startup_grace_period,
            },
            pace: Pace {
                usual: options.node_eviction_rate,
                in_trouble: options.secondary_node_eviction_rate,
                large_zone: options.large_cluster_size_threshold,
                unhealthy_share: options.unhealthy_zone_threshold,
            },
            period: options.node_monitor_period,
        }
    }
}

pub const ENTRY: Entry = Entry {
    name: "node-lifecycle-controller",
    prepare: |options| entry::with(Settings::from(&options.nodes), start),
};

pub const EVICTION: Entry = Entry {
    name: EVICTION_CONTROLLER,
    prepare: |_| entry::ready(start_eviction),
};

/// Starts the keeping of nodes.
async fn start(context: Arc<Context>, settings: Settings) {
    let queue = context.queue();
    let (nodes, pods) = (context.informer::<Node>(), context.informer::<Pod>());
    let leases = context.own_informer(InformerOptions::default().namespace(LEASE_NAMESPACE));
    let reconciler = Arc::new(NodeReconciler::new(&context, leases.clone(), settings));
    tokio::join!(nodes.synced(), leases.synced(), pods.synced());
    context.start_workers(CONTROLLER, WORKERS, &queue, reconciler.clone());
    context.spawn_vital(CONTROLLER, follow::objects(nodes, queue.clone()));
    context.spawn_vital(CONTROLLER, follow_leases(leases, queue, reconciler));
}

/// Starts the eviction of pods from tainted nodes.
async fn start_eviction(context: Arc<Context>) {
    let queue = context.queue();
    let (nodes, pods) = (context.informer(), context.informer());
    let evictor = Arc::new(Evictor::new(&context));
    tokio::join!(nodes.synced(), pods.synced());
    context.start_workers(EVICTION_CONTROLLER, WORKERS, &queue, evictor.clone());
    context.spawn_vital(
        EVICTION_CONTROLLER,
        evictor::follow_nodes(nodes, pods.clone(), queue.clone()),
    );
    context.spawn_vital(
        EVICTION_CONTROLLER,
        evictor::follow_pods(pods, queue, evictor),
    );
}

async fn follow_leases(
    leases: Informer<Lease>,
    queue: WorkQueue<ObjectKey>,
    reconciler: Arc<NodeReconciler>,
) {
    let mut changes = leases.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { new, .. } if reconciler.note_renewal(&new) => {}
            Event::Applied { new: lease, .. } | Event::Deleted(lease) => {
                queue.add(ObjectKey::cluster(meta::name(&lease.metadata)));
            }
            Event::Resync => {
                leases
                    .store()
                    .values()
                    .for_each(|lease| queue.add(ObjectKey::cluster(meta::name(&lease.metadata))));
            }
        }
    }
}
