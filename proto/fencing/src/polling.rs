//! Polls all voters, each independently, so that a silent voter delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use keelson_grpc::promises::promises_client::PromisesClient;
use tokio::time::MissedTickBehavior;
use tonic::Status;
use tonic::transport::Channel;

pub const PERIOD: Duration = Duration::from_secs(1);
/// The timeout of a request, after which the next one uses a new connection. TCP's retransmissions
/// back off, and would outlast a short partition.
pub const TIMEOUT: Duration = Duration::from_secs(4);

pub type Client = PromisesClient<Channel>;

pub trait Asker {
    fn urls(&self) -> BTreeSet<String>;

    fn connect(&self, url: &str) -> Result<Channel, String>;

    fn ask(&self, url: &str, voter: Client) -> impl Future<Output = Result<(), Status>> + Send;

    /// Receives the outcome of each attempt: its error, or `None` for a success.
    fn note(&self, url: &str, error: Option<String>);
}

/// Asks each voter once in every [`PERIOD`]. This function never returns.
pub async fn poll(asker: &impl Asker) {
    let (mut connections, mut busy) = (BTreeMap::<String, Channel>::new(), BTreeSet::new());
    let mut attempts = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                for url in asker.urls().into_iter().filter(|url| busy.insert(url.clone())) {
                    attempts.push(attempt(asker, connections.remove(&url), url));
                }
                connections.clear();
            }
            Some((url, outcome)) = attempts.next() => {
                busy.remove(&url);
                asker.note(&url, outcome.as_ref().err().cloned());
                connections.extend(outcome.map(|connection| (url, connection)));
            }
        }
    }
}

async fn attempt(
    asker: &impl Asker,
    connection: Option<Channel>,
    url: String,
) -> (String, Result<Channel, String>) {
    let asked = async {
        let connection = connection.map_or_else(|| asker.connect(&url), Ok)?;
        asker
            .ask(&url, Client::new(connection.clone()))
            .await
            .map_err(|status| status.message().to_owned())?;
        Ok(connection)
    };
    let outcome = tokio::time::timeout(TIMEOUT, asked).await;
    (
        url,
        outcome.unwrap_or_else(|_| Err("no response".to_owned())),
    )
}
