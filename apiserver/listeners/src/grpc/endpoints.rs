//! The gRPC service by which a node agent waits until the proxies have taken a terminating pod out
//! (`endpoints.proto`).
//!
//! Proxies are asked only while an agent waits, and one acknowledgement serves all pods that wait
//! at that time. The cost is therefore at most one small message for each EndpointSlice event that
//! a proxy gets anyway.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::Entry;
use apiserver_pipeline::Pipeline;
use apiserver_validation::fields::Fields;
use futures::{Stream, StreamExt};
use keelson_grpc::endpoints::endpoints_server::{Endpoints, EndpointsServer};
use keelson_grpc::endpoints::{RemovalRequest, RemovalResponse, Revision};
use keelson_process::Shutdown;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::credentials;

const GROUP: &str = "discovery.k8s.io";
const SLICES: &str = "endpointslices";
/// A proxy that does not acknowledge in this time is not waited for again until it has. One whose
/// stream has ended is waited for as long, because its rules stay in the kernel while it restarts.
const PROXY_TIMEOUT: Duration = Duration::from_secs(2);
/// Agents give up sooner.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A proxy and a gateway on each of 5,000 nodes, twice over.
const MAX_PROXIES: usize = 20_000;

pub(crate) struct Service {
    pipeline: Arc<Pipeline>,
    shutdown: Shutdown,
    proxies: Arc<Proxies>,
    streams: Arc<Semaphore>,
}

impl Service {
    pub fn server(pipeline: Arc<Pipeline>, shutdown: Shutdown) -> EndpointsServer<Service> {
        let streams = Arc::new(Semaphore::new(MAX_PROXIES));
        EndpointsServer::new(Service {
            pipeline,
            shutdown,
            proxies: Arc::new(Proxies::new()),
            streams,
        })
    }

    async fn authorize<Message>(&self, request: Request<Message>) -> Result<Message, Status> {
        let user = credentials::of_call(&request, &self.pipeline)?;
        let info = RequestInfo {
            verb: "watch",
            group: GROUP,
            version: "v1",
            resource: SLICES,
            ..Default::default()
        };
        match self
            .pipeline
            .cluster()
            .evaluate(&user, &info)
            .await
            .is_allowed()
        {
            true => Ok(request.into_inner()),
            false => Err(Status::permission_denied(format!(
                "User {:?} cannot watch {SLICES}",
                user.name
            ))),
        }
    }

    /// Waits until the slices that list the pod show it as terminating. Returns their highest
    /// revision, if there are any.
    async fn marked(&self, RemovalRequest { namespace, pod_uid }: &RemovalRequest) -> Option<i64> {
        let kind = self.pipeline.registry.served_resource(GROUP, SLICES)?;
        let cache = &self.pipeline.cache;
        let mut changes = cache.changes(&kind);
        let mut slices: Vec<Arc<Entry>> = cache
            .snapshot(&kind)
            .in_namespace(namespace)
            .cloned()
            .collect();
        slices.retain(|slice| is_terminating_in(slice, pod_uid).is_some());
        while slices
            .iter()
            .any(|slice| is_terminating_in(slice, pod_uid) == Some(false))
        {
            changes.changed().await.ok()?;
            let present = cache.snapshot(&kind);
            slices = slices
                .iter()
                .filter_map(|slice| present.get(slice.key()))
                .collect();
        }
        slices.iter().map(|slice| slice.revision()).max()
    }
}

/// `None` if the slice does not list the pod, or if it is not the EndpointSlice controller's and so
/// may never change.
fn is_terminating_in(slice: &Entry, pod_uid: &str) -> Option<bool> {
    // Most slices do not mention the pod, and need not be parsed.
    std::str::from_utf8(&slice.to_json())
        .ok()
        .filter(|json| json.contains(pod_uid))?;
    let slice: Value = slice.value().ok()?;
    let manager = slice
        .at(&["metadata", "labels"])
        .text("endpointslice.kubernetes.io/managed-by");
    let endpoint = slice
        .items("endpoints")
        .iter()
        .find(|endpoint| endpoint.sub("targetRef").text("uid") == pod_uid)?;
    (manager == "endpointslice-controller.k8s.io")
        .then(|| endpoint.sub("conditions").flag("terminating") == Some(true))
}

#[tonic::async_trait]
impl Endpoints for Service {
    type AcknowledgeStream = ReceiverStream<Result<Revision, Status>>;

    async fn acknowledge(
        &self,
        request: Request<Streaming<Revision>>,
    ) -> Result<Response<Self::AcknowledgeStream>, Status> {
        let acknowledgements = self.authorize(request).await?;
        let permit = self.streams.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::resource_exhausted("too many proxies are connected"))?;
        let (requests, outgoing) = mpsc::channel(1);
        let (proxies, shutdown) = (self.proxies.clone(), self.shutdown.clone());
        keelson_process::spawn(async move {
            tokio::select! {
                () = proxies.follow(acknowledgements, requests) => drop(permit),
                () = shutdown.begun() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }

    async fn await_removal(
        &self,
        request: Request<RemovalRequest>,
    ) -> Result<Response<RemovalResponse>, Status> {
        let request = self.authorize(request).await?;
        if request.namespace.is_empty() || request.pod_uid.is_empty() {
            return Err(Status::invalid_argument(
                "the request needs a namespace and a pod's UID",
            ));
        }
        let removed = async {
            let Some(revision) = self.marked(&request).await else {
                return false;
            };
            self.proxies.reach(revision).await;
            true
        };
        match timeout(REMOVAL_TIMEOUT, removed).await {
            Ok(was_endpoint) => Ok(Response::new(RemovalResponse { was_endpoint })),
            Err(_) => Err(Status::deadline_exceeded(
                "the EndpointSlices do not show the pod as terminating",
            )),
        }
    }
}

/// How far the responsive proxies are.
struct Proxies {
    /// The highest revision that an agent has waited for.
    wanted: watch::Sender<i64>,
    /// For each revision, how many proxies have acknowledged it last.
    counts: Mutex<BTreeMap<i64, usize>>,
    /// The lowest key of `counts`.
    lowest: watch::Sender<i64>,
}

/// One proxy in [`Proxies::counts`], until it is dropped.
struct Counted<'a> {
    proxies: &'a Proxies,
    revision: i64,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.proxies.change(self.revision, -1);
    }
}

impl Proxies {
    fn new() -> Proxies {
        Proxies {
            wanted: watch::Sender::new(0),
            counts: Mutex::default(),
            lowest: watch::Sender::new(i64::MAX),
        }
    }

    fn change(&self, revision: i64, difference: isize) {
        let mut counts = self.counts.lock();
        match counts
            .get(&revision)
            .unwrap_or(&0)
            .saturating_add_signed(difference)
        {
            0 => counts.remove(&revision),
            count => counts.insert(revision, count),
        };
        let lowest = counts.keys().next().copied().unwrap_or(i64::MAX);
        self.lowest
            .send_if_modified(|known| std::mem::replace(known, lowest) != lowest);
    }

    fn count(&self, revision: i64) -> Counted<'_> {
        self.change(revision, 1);
        Counted {
            proxies: self,
            revision,
        }
    }

    async fn reach(&self, revision: i64) {
        self.wanted
            .send_if_modified(|wanted| std::mem::replace(wanted, revision.max(*wanted)) < revision);
        let _ = self
            .lowest
            .subscribe()
            .wait_for(|lowest| *lowest >= revision)
            .await;
    }

    /// Serves one proxy until its stream ends.
    async fn follow(
        &self,
        mut acknowledgements: impl Stream<Item = Result<Revision, Status>> + Unpin,
        requests: mpsc::Sender<Result<Revision, Status>>,
    ) {
        let mut wanted = self.wanted.subscribe();
        // The slice of an earlier request may be gone, and then a new proxy never sees its
        // revision.
        let mut counted = self.count(*wanted.borrow_and_update());
        loop {
            tokio::select! {
                _ = wanted.changed() => {}
                _ = acknowledgements.next() => break,
            }
            let revision = *wanted.borrow_and_update();
            if requests.send(Ok(Revision { revision })).await.is_err() {
                break;
            }
            match timeout(PROXY_TIMEOUT, acknowledgements.next()).await {
                Ok(Some(Ok(_))) => {}
                Ok(_) => break,
                Err(_) => {
                    drop(counted);
                    let Some(Ok(_)) = acknowledgements.next().await else {
                        return;
                    };
                }
            }
            counted = self.count(revision);
        }
        drop(requests);
        sleep(PROXY_TIMEOUT).await;
        drop(counted);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    type Channel = (
        mpsc::Sender<Result<Revision, Status>>,
        mpsc::Receiver<Result<Revision, Status>>,
    );

    async fn connect(proxies: &Arc<Proxies>) -> Channel {
        let ((acknowledge, incoming), (outgoing, requests)) = (mpsc::channel(1), mpsc::channel(1));
        let proxies = proxies.clone();
        tokio::spawn(async move {
            proxies
                .follow(ReceiverStream::new(incoming), outgoing)
                .await
        });
        tokio::task::yield_now().await;
        (acknowledge, requests)
    }

    async fn acknowledge_after(delay: Duration, (acknowledge, requests): &mut Channel) {
        let request = requests.recv().await.expect("a request");
        sleep(delay).await;
        acknowledge.send(request).await.expect("the stream is open");
    }

    /// Returns how long the proxies take to reach `revision`, in simulated time.
    async fn waited(proxies: &Proxies, revision: i64) -> Duration {
        let begun = Instant::now();
        proxies.reach(revision).await;
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn the_slowest_proxy_is_waited_for_and_a_dead_one_only_once() {
        let (proxies, [short, long]) = (
            Arc::new(Proxies::new()),
            [10, 300].map(Duration::from_millis),
        );
        assert_eq!(waited(&proxies, 3).await, Duration::ZERO);
        let (mut quick, mut slow) = (connect(&proxies).await, connect(&proxies).await);
        let (took, (), ()) = tokio::join!(
            waited(&proxies, 5),
            acknowledge_after(short, &mut quick),
            acknowledge_after(long, &mut slow)
        );
        assert_eq!(took, long);
        assert_eq!(waited(&proxies, 4).await, Duration::ZERO);

        assert_eq!(
            tokio::join!(waited(&proxies, 6), acknowledge_after(short, &mut quick)).0,
            PROXY_TIMEOUT
        );
        assert_eq!(
            tokio::join!(waited(&proxies, 7), acknowledge_after(short, &mut quick)).0,
            short
        );

        // It comes back, acknowledges what it has missed, and counts again.
        acknowledge_after(short, &mut slow).await;
        acknowledge_after(short, &mut slow).await;
        sleep(short).await;
        let (took, (), ()) = tokio::join!(
            waited(&proxies, 8),
            acknowledge_after(short, &mut quick),
            acknowledge_after(long, &mut slow)
        );
        assert_eq!(took, long);
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_that_restarts_is_waited_for() {
        let proxies = Arc::new(Proxies::new());
        drop(connect(&proxies).await);
        assert_eq!(waited(&proxies, 1).await, PROXY_TIMEOUT);
        assert_eq!(waited(&proxies, 2).await, Duration::ZERO);
    }
}
