//! What the recorder and the queries share.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::turns::Turns;
use apiserver_registry::Kind;
use bytes::Bytes;
use keelson_objects::status::StatusError;
use keelson_process::Process;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, Semaphore, watch};

use super::Config;
use super::files::{self, Archive, Damaged, View};
use super::names::Names;
use super::writer::Writer;

/// How long a query waits for the recorder. After that it sees a history that ends earlier.
const RECORDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Scans that run at once.
const READERS: usize = 2;

/// Held for the whole of a query, which keeps in memory what its scans have found.
pub(super) static QUERIES: Turns = Turns::new(4);

/// The kinds that a stored CustomResourceDefinition defines.
type KindsOf = fn(&Bytes) -> Vec<Kind>;

pub struct History {
    pub(super) archive: Archive,
    pub(super) names: Arc<Names>,
    pub(super) kinds_of: KindsOf,
    /// The cache's revision and the time before the first request, for a history that is new.
    pub(super) began: Mutex<Option<(i64, i64)>>,
    /// The revision up to which everything is recorded, or why the recorder does not work.
    pub(super) progress: watch::Sender<Result<i64, String>>,
    /// Other servers may have what is missing here.
    pub(super) incomplete: Notify,
    /// A query has met a damaged file.
    pub(super) damaged: Notify,
    readers: Arc<Semaphore>,
    writer: Writer,
    pub(super) size: Gauge,
    pub(super) oldest: Gauge,
    pub(super) recorded: Counter,
    pub(super) failures: Counter,
}

impl History {
    /// Writes have authors from here on.
    pub fn new(
        config: Config,
        cluster: &Cluster,
        kinds_of: KindsOf,
        process: &Process,
    ) -> Arc<History> {
        let metrics = &process.metrics;
        cluster.cache().tap().open();
        let oldest = "When the history begins, in seconds since the epoch";
        let names = Arc::new(Names::new(cluster.registry()));
        Arc::new(History {
            archive: Archive::new(config.directory, config.bounds, names.clone()),
            names,
            kinds_of,
            began: Mutex::new(Some((cluster.cache().revision(), files::now()))),
            progress: watch::Sender::new(Ok(0)),
            incomplete: Notify::new(),
            damaged: Notify::new(),
            readers: Arc::new(Semaphore::new(READERS)),
            writer: Writer::start(process),
            size: metrics.register(
                "history_size_bytes",
                "Size of the history's files",
                Gauge::default(),
            ),
            oldest: metrics.register("history_start_time_seconds", oldest, Gauge::default()),
            recorded: metrics.register(
                "history_revisions",
                "Revisions that the history has recorded",
                Counter::default(),
            ),
            failures: metrics.register(
                "history_failures",
                "Times that recording was interrupted",
                Counter::default(),
            ),
        })
    }

    /// The history with all that was committed before the call, unless the recorder is failing or
    /// far behind.
    pub(super) async fn view(&self, cluster: &Cluster) -> Result<Arc<View>, StatusError> {
        let now = files::now();
        cluster.caught_up().await?;
        let is_current = self.reached(cluster.cache().revision()).await.is_ok();
        Ok(Arc::new(self.archive.view(is_current.then_some(now))))
    }

    pub(super) async fn reached(&self, revision: i64) -> Result<(), String> {
        let mut progress = self.progress.subscribe();
        let waiting =
            progress.wait_for(|progress| !matches!(progress, Ok(recorded) if *recorded < revision));
        match tokio::time::timeout(RECORDER_TIMEOUT, waiting).await {
            Ok(Ok(progress)) => progress.clone().map(drop),
            _ => Err("the recorder is behind".to_owned()),
        }
    }

    /// Runs a scan on a thread of its own.
    pub(super) async fn read<Output: Send + 'static>(
        self: &Arc<History>,
        view: &Arc<View>,
        scan: impl FnOnce(&History, &View) -> io::Result<Output> + Send + 'static,
    ) -> Result<Output, StatusError> {
        // The permit goes along, since the scan goes on if the client leaves.
        let permit = self
            .readers
            .clone()
            .acquire_owned()
            .await
            .map_err(StatusError::internal)?;
        let (history, view) = (self.clone(), view.clone());
        let scanned = keelson_process::spawn_blocking(move || (scan(&history, &view), permit).0);
        scanned
            .await
            .map_err(StatusError::internal)?
            .map_err(|error| match error.kind() {
                io::ErrorKind::OutOfMemory => StatusError::request_entity_too_large(error),
                _ if Damaged::is_in(&error) => {
                    self.archive.suspect_damage();
                    self.damaged.notify_one();
                    StatusError::service_unavailable(format!(
                        "{error}; try again in a moment, when the history skips that part"
                    ))
                }
                _ => StatusError::internal(format!("the history cannot be read: {error}")),
            })
    }

    /// Has the [`Writer`] change the files. Nothing else may change them.
    pub(super) async fn write<Output: Send + 'static>(
        self: &Arc<History>,
        change: impl FnOnce(&Archive) -> io::Result<Output> + Send + 'static,
    ) -> io::Result<Output> {
        let history = self.clone();
        self.writer
            .write(move || {
                let output = change(&history.archive);
                if output.as_ref().is_err_and(Damaged::is_in) {
                    history.archive.suspect_damage();
                }
                history.size.set(history.archive.bytes() as i64);
                history.oldest.set(
                    history
                        .archive
                        .summaries()
                        .first()
                        .map_or(0, |first| first.start.time / 1_000_000),
                );
                output
            })
            .await
    }
}
