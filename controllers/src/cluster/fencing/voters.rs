//! The controller's connections to the store's voters, and their latest statements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use keelson_client::Client;
use keelson_fencing::membership;
use keelson_fencing::polling::{self, Asker, PERIOD, TIMEOUT};
use keelson_grpc::promises::{Membership, RevokeRequest, Statement, SurveyRequest};
use keelson_process::BoxError;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

/// The time without a response after which a voter counts as down. A voter that only restarts is
/// back sooner.
const DOWN_AFTER: Duration = Duration::from_secs(5);

pub struct Surveyor {
    client: Client,
    /// The URLs of the store members that are asked first. Their statements name the other voters.
    seeds: Vec<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: Vec<String>,
    membership: Membership,
    responses: BTreeMap<String, Response>,
    /// Since when the voter with each URL has not responded.
    failing: BTreeMap<String, Instant>,
}

struct Response {
    statement: Statement,
    asked_at: Instant,
    at: Instant,
    voter: polling::Client,
}

impl Surveyor {
    pub fn new(client: Client, seeds: Vec<String>) -> Surveyor {
        Surveyor {
            client,
            seeds,
            state: Mutex::default(),
        }
    }

    pub fn has_no_store(&self) -> bool {
        self.seeds.is_empty()
    }

    /// Sets the nodes of the next surveys, and returns the recent statements with the time of the
    /// earliest request.
    pub fn statements_about(&self, nodes: Vec<String>) -> (Vec<Statement>, Option<Instant>) {
        let mut state = self.state.lock();
        state.nodes = nodes;
        // Drop old statements, which could get a lease revoked that has been renewed since.
        state
            .responses
            .retain(|_, response| response.at.elapsed() < 2 * PERIOD);
        let statements = state
            .responses
            .values()
            .map(|response| response.statement.clone())
            .collect();
        (
            statements,
            state
                .responses
                .values()
                .map(|response| response.asked_at)
                .min(),
        )
    }

    /// Returns true if the voters that are up would be a quorum without those at these addresses.
    pub fn has_quorum_without(&self, addresses: &[IpAddr]) -> bool {
        let state = self.state.lock();
        membership::is_quorum(&state.membership, |url| {
            let address = url.trim_start_matches("https://").parse::<SocketAddr>();
            !address.is_ok_and(|address| addresses.contains(&address.ip()))
                && state
                    .failing
                    .get(url)
                    .is_none_or(|since| since.elapsed() < DOWN_AFTER)
        })
    }

    /// Revokes a node's lease of this epoch. It asks all voters that respond, since some may not
    /// reach the leader.
    pub async fn revoke(&self, node: &str, epoch: i64) -> Result<(), BoxError> {
        let mut requests = Vec::new();
        for response in self.state.lock().responses.values() {
            let (mut voter, request) = (
                response.voter.clone(),
                RevokeRequest {
                    node: node.to_owned(),
                    epoch,
                },
            );
            requests.push(Box::pin(async move { voter.revoke(request).await }));
        }
        if requests.is_empty() {
            return Err("no voter responds".into());
        }
        tracing::info!(node, epoch, "revoking a node's lease");
        tokio::time::timeout(TIMEOUT, futures::future::select_ok(requests)).await??;
        Ok(())
    }
}

impl Asker for Surveyor {
    fn urls(&self) -> BTreeSet<String> {
        membership::urls(&self.state.lock().membership)
            .chain(self.seeds.iter().cloned())
            .collect()
    }

    fn connect(&self, url: &str) -> Result<Channel, String> {
        self.client
            .options()
            .channel_to(url)
            .map_err(|error| error.to_string())
    }

    async fn ask(&self, url: &str, mut voter: polling::Client) -> Result<(), Status> {
        let (nodes, asked_at) = (self.state.lock().nodes.clone(), Instant::now());
        let statement = voter.survey(SurveyRequest { nodes }).await?.into_inner();
        let mut state = self.state.lock();
        if let Some(named) = &statement.membership
            && (named.index > state.membership.index
                || named.cluster_id != state.membership.cluster_id)
        {
            state.membership = named.clone();
        }
        state.responses.insert(
            url.to_owned(),
            Response {
                statement,
                asked_at,
                at: Instant::now(),
                voter,
            },
        );
        Ok(())
    }

    fn note(&self, url: &str, error: Option<String>) {
        let failing = &mut self.state.lock().failing;
        let Some(error) = error else {
            failing.remove(url);
            return;
        };
        if !failing.contains_key(url) {
            failing.insert(url.to_owned(), Instant::now());
            tracing::warn!(
                voter = url,
                error,
                "a voter of the store says nothing about the nodes' leases"
            );
        }
    }
}
