//! Asks node agents what is used on their nodes, and remembers the responses for some seconds.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_cluster::Cluster;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use keelson_grpc::node::node_client::NodeClient;
use keelson_grpc::node::{MeasureRequest, Measurement};
use keelson_objects::status::StatusError;
use tokio::sync::Mutex;
use tonic::transport::Channel;

/// Agents that are asked at once for one request.
const CONCURRENT: usize = 64;
/// How long a node's response is reused for further requests.
const FRESH: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Autoscalers ask more often than this. Connections that nobody uses for so long are closed.
const IDLE: Duration = Duration::from_secs(60);

pub struct Reading {
    pub at: Timestamp,
    pub measurement: Measurement,
}

/// An agent as it was last asked.
struct Known {
    client: NodeClient<Channel>,
    asked: Instant,
    reading: Arc<Reading>,
}

type Slot = Arc<Mutex<Option<Known>>>;

/// The last response of each node agent, keyed by node name.
#[derive(Default)]
pub struct Agents(parking_lot::Mutex<HashMap<String, Slot>>);

impl Agents {
    /// What these nodes respond; those that do not are left out.
    pub async fn ask(
        self: &Arc<Agents>,
        cluster: &Cluster,
        nodes: Vec<String>,
    ) -> HashMap<String, Arc<Reading>> {
        let asked = stream::iter(nodes).map(|node| async move {
            let response = tokio::time::timeout(TIMEOUT, self.ask_one(cluster, &node)).await;
            match response
                .unwrap_or_else(|_| Err(StatusError::timeout("the node agent does not respond", 0)))
            {
                Ok(reading) => Some((node, reading)),
                Err(error) => {
                    tracing::debug!(node, %error, "what a node uses is not known");
                    None
                }
            }
        });
        asked
            .buffer_unordered(CONCURRENT)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn ask_one(
        self: &Arc<Agents>,
        cluster: &Cluster,
        node: &str,
    ) -> Result<Arc<Reading>, StatusError> {
        let slot = self.slot(node);
        // The lock lets only one of several concurrent requests query the node. The others reuse
        // its response.
        let mut known = slot.lock().await;
        let mut client = match known.take() {
            Some(fresh) if fresh.asked.elapsed() < FRESH => {
                let reading = fresh.reading.clone();
                *known = Some(fresh);
                return Ok(reading);
            }
            Some(old) => old.client,
            None => apiserver_cluster::reach::agents::agent(cluster, node).await?,
        };
        let response = client
            .measure(MeasureRequest {})
            .await
            .map_err(|status| StatusError::internal(status.message()))?;
        let reading = Arc::new(Reading {
            at: Timestamp::now(),
            measurement: response.into_inner(),
        });
        *known = Some(Known {
            client,
            asked: Instant::now(),
            reading: reading.clone(),
        });
        Ok(reading)
    }

    /// The first slot begins the watch over idle ones, which ends with the last.
    fn slot(self: &Arc<Agents>, node: &str) -> Slot {
        let mut slots = self.0.lock();
        if slots.is_empty() {
            let agents = self.clone();
            keelson_process::spawn(async move {
                keelson_process::supervised!("idle-agents", agents.forget_idle()).await
            });
        }
        slots.entry(node.to_owned()).or_default().clone()
    }

    async fn forget_idle(&self) {
        loop {
            tokio::time::sleep(IDLE).await;
            let mut slots = self.0.lock();
            // Whoever holds a slot is asking just now.
            slots.retain(|_, slot| {
                slot.try_lock().map_or(true, |known| {
                    known
                        .as_ref()
                        .is_some_and(|known| known.asked.elapsed() < IDLE)
                })
            });
            if slots.is_empty() {
                return;
            }
        }
    }
}
