//! What the controllers share: the process, the client, and one informer a kind.

use std::sync::Arc;

use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Client, Object, ObjectKey};
use keelson_process::{Process, Shutdown};

use crate::informers::{Informers, Shared};
use crate::telemetry::Reconciliations;
use crate::workers::{self, Reconciler};

/// The shared parts, alive as long as this process leads.
pub struct Context {
    pub process: Process,
    /// Its writes commit only while this process leads.
    pub client: Client,
    /// Begins when this process no longer leads.
    pub shutdown: Shutdown,
    pub metrics: Reconciliations,
    informers: Informers,
}

impl Context {
    pub fn new(process: Process, client: Client, shutdown: Shutdown, metrics: Reconciliations) -> Self {
        Self { process, client, shutdown, metrics, informers: Informers::default() }
    }

    /// The informer of a kind that all controllers share.
    pub fn informer<K: Shared>(&self) -> Informer<K> {
        self.informers.get(&self.client, &self.shutdown)
    }

    /// An informer of the caller's own, for a part of a kind that nobody else looks at.
    pub fn own_informer<K: Object>(&self, options: InformerOptions<K>) -> Informer<K> {
        Informer::start(&self.client, options, &self.shutdown)
    }

    /// Records events in the name of one controller.
    pub fn events(&self, component: &str) -> EventRecorder {
        EventRecorder::new(&self.client, component, "", &self.shutdown)
    }

    pub fn queue(&self) -> WorkQueue<ObjectKey> {
        WorkQueue::new()
    }

    /// Starts the workers of a controller.
    pub fn start_workers<R: Reconciler>(
        &self,
        name: &'static str,
        count: usize,
        queue: &WorkQueue<R::Key>,
        reconciler: Arc<R>,
    ) {
        // Upstream's queues are called `deployment`, `replicaset` and so on.
        queue.measure_as(name.trim_end_matches("-controller"));
        workers::start(&self.process, &self.shutdown, name, count, queue, reconciler, &self.metrics);
    }

    /// Runs a pump of a controller.
    pub fn spawn_vital(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        workers::spawn_vital(&self.process, &self.shutdown, name, task);
    }
}
