//! What the controllers share: the process, the client, and one informer a kind.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Freshness, Informer, InformerOptions, OwnWrites};
use keelson_client::leader::Leadership;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Client, Object, ObjectKey};
use keelson_process::{Process, Shutdown};
use tokio::sync::RwLock;

use crate::framework::handlers::Handlers;
use crate::framework::informers::{Informers, Shared};
use crate::framework::telemetry::Reconciliations;
use crate::framework::workers::{self, Reconciler};

/// Between attempts to bring the caches up to date.
const RETRY: Duration = Duration::from_millis(500);

/// What a controller works with. One for the process holds the caches; from it comes one for each
/// leadership, and from that one for each life of each controller.
pub struct Context {
    pub process: Process,
    /// Its writes commit only while this process leads.
    pub client: Client,
    /// Begins when this process no longer leads, or the controller is started anew.
    pub shutdown: Shutdown,
    pub metrics: Reconciliations,
    pub handlers: Handlers,
    informers: Arc<Informers>,
    /// What `client` has written to the kinds whose informers were asked for here.
    writes: OwnWrites,
    /// Workers hold it for reading while they reconcile.
    at_work: Arc<RwLock<()>>,
}

impl Context {
    /// The caches live until `shutdown`.
    pub fn new(
        process: Process,
        client: Client,
        shutdown: Shutdown,
        metrics: Reconciliations,
    ) -> Self {
        let informers = Arc::new(Informers::new(client.clone(), shutdown.clone()));
        let (handlers, writes, at_work) = Default::default();
        Self {
            process,
            client,
            shutdown,
            metrics,
            handlers,
            informers,
            writes,
            at_work,
        }
    }

    /// The same caches, with a client that is fenced by the leadership.
    pub fn for_leadership(&self, leadership: &Leadership) -> Self {
        self.derive(
            &self.client.with_guard(leadership.guard()),
            leadership.shutdown().clone(),
        )
    }

    pub fn for_controller(&self) -> Self {
        self.derive(&self.client, self.shutdown.child())
    }

    fn derive(&self, client: &Client, shutdown: Shutdown) -> Self {
        let (process, metrics, informers) = (
            self.process.clone(),
            self.metrics.clone(),
            self.informers.clone(),
        );
        let (handlers, writes, at_work) = Default::default();
        Self {
            process,
            client: client.noting_writes(&writes),
            shutdown,
            metrics,
            handlers,
            informers,
            writes,
            at_work,
        }
    }

    /// Returns when the caches show all that was written before, by other leaders too.
    pub async fn catch_up(&self) {
        let caches = self.informers.all();
        while let Err(error) = try_join_all(caches.iter().map(Freshness::catch_up)).await {
            tracing::warn!(%error, "cannot bring the caches up to date, trying again");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// After the shutdown: returns when no worker reconciles any more.
    pub async fn workers_ended(&self) {
        drop(self.at_work.write().await);
    }

    /// The informer of a kind that all controllers share.
    pub fn informer<K: Shared>(&self) -> Informer<K> {
        self.followed(self.informers.get(None, K::options()))
    }

    /// The same for a controller whose workers need not wait until it shows what they have written.
    pub fn informer_without_waiting<K: Shared>(&self) -> Informer<K> {
        self.informers.get(None, K::options())
    }

    /// An informer of the caller's own, for a part of a kind that nobody else reads. It is known by
    /// the source location of the call, and so outlives the controller.
    #[track_caller]
    pub fn own_informer<K: Object>(&self, options: InformerOptions<K>) -> Informer<K> {
        self.followed(
            self.informers
                .get(Some(std::panic::Location::caller()), options),
        )
    }

    fn followed<K: Object>(&self, informer: Informer<K>) -> Informer<K> {
        self.writes.follow(informer.freshness());
        informer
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
        let frame = workers::Frame {
            name,
            process: self.process.clone(),
            shutdown: self.shutdown.clone(),
            handlers: self.handlers.clone(),
            writes: self.writes.clone(),
            at_work: self.at_work.clone(),
            metrics: self.metrics.clone(),
        };
        workers::start(frame, count, queue, reconciler);
    }

    /// Runs an event handler of a controller. If it panics or ends, the controller is started anew.
    pub fn spawn_vital(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.handlers.spawn(&self.shutdown, name, task);
    }
}
