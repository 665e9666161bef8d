//! Both ends of the handshake that takes a terminating pod out of all proxies before it gets its
//! stop signal.
//!
//! Proxies and gateways run an [`Acknowledger`], and the pod's agent calls [`await_removal`].
//! Nothing is sent while no pod of a Service terminates, and nothing is stored.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_grpc::endpoints::endpoints_client::EndpointsClient;
use keelson_grpc::endpoints::{RemovalRequest, Revision};
use keelson_process::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Client;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// When one API server has responded, a dead one is waited for no longer than this.
const OTHER_SERVERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells the API server, when it asks, which state of the EndpointSlices is in force here. Cheap to
/// clone.
#[derive(Clone, Default)]
pub struct Acknowledger {
    in_force: watch::Sender<i64>,
}

/// The slice's resourceVersion, as [`Acknowledger::set_in_force`] takes it.
pub fn revision_of(slice: &EndpointSlice) -> i64 {
    slice
        .metadata
        .resource_version
        .as_deref()
        .and_then(|version| version.parse().ok())
        .unwrap_or(0)
}

impl Acknowledger {
    /// New connections now follow all changes of EndpointSlices up to this revision, the highest
    /// that the caller has seen.
    pub fn set_in_force(&self, revision: i64) {
        self.in_force
            .send_if_modified(|known| std::mem::replace(known, revision) != revision);
    }

    /// Runs until it is dropped. Terminating pods wait for this process for as long as it runs.
    #[keelson_process::boxed]
    pub async fn run(&self, client: &Client) -> ! {
        keelson_process::supervised!("endpoint-acknowledgements", self.reconnect(client)).await
    }

    async fn reconnect(&self, client: &Client) -> ! {
        let mut backoff = BACKOFF;
        loop {
            let (server, opened) = (client.transport().choice.current(), Instant::now());
            let ended = tokio::select! {
                ended = self.acknowledge(client, &server) => ended,
                () = client.transport().choice.left(&server) => continue,
            };
            if opened.elapsed() > BACKOFF.limit {
                backoff.reset();
            }
            tracing::debug!(?ended, "the stream that acknowledges EndpointSlices ended");
            sleep(backoff.fail()).await;
        }
    }

    async fn acknowledge(&self, client: &Client, server: &Arc<str>) -> Result<(), Status> {
        let (acknowledgements, outgoing) = mpsc::channel(1);
        let mut requests = connect(client, server)?
            .acknowledge(ReceiverStream::new(outgoing))
            .await?
            .into_inner();
        let mut in_force = self.in_force.subscribe();
        while let Some(Revision { revision }) = requests.message().await? {
            tokio::select! {
                () = async { drop(in_force.wait_for(|in_force| *in_force >= revision).await) } => {}
                // The server sends nothing before the acknowledgement, so the stream has ended.
                ended = requests.message() => return ended.map(drop),
            }
            if acknowledgements.send(Revision { revision }).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Waits until the proxies of all live nodes have taken the terminating pod out, but no longer than
/// `timeout`. Returns whether the pod is known to have been an endpoint. Every API server is asked,
/// because each knows only the proxies that are connected to it.
pub async fn await_removal(
    client: &Client,
    namespace: &str,
    pod_uid: &str,
    timeout: Duration,
) -> bool {
    let mut calls = JoinSet::new();
    for server in client.transport().choice.all() {
        let connected = connect(client, &server);
        let request = RemovalRequest {
            namespace: namespace.to_owned(),
            pod_uid: pod_uid.to_owned(),
        };
        calls.spawn(async move { connected?.await_removal(request).await });
    }
    let mut deadline = Instant::now() + timeout;
    let mut was_endpoint = false;
    while let Ok(Some(outcome)) = timeout_at(deadline, calls.join_next()).await {
        if let Ok(Ok(response)) = outcome {
            was_endpoint |= response.get_ref().was_endpoint;
            deadline = deadline.min(Instant::now() + OTHER_SERVERS_TIMEOUT);
        }
    }
    was_endpoint
}

#[allow(clippy::result_large_err)]
fn connect(
    client: &Client,
    server: &Arc<str>,
) -> Result<EndpointsClient<tonic::transport::Channel>, Status> {
    let channel = client
        .transport()
        .channel(server)
        .map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(EndpointsClient::new(channel))
}
