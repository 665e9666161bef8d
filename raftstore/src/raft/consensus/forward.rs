//! Commands that came to a follower, on their way to the leader: whatever waits goes together.

use std::sync::Arc;

use keelson_grpc::raft as wire;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::Consensus;
use crate::raft::types::{Command, Peer};

const MAX_BATCH_COMMANDS: usize = 128;
const MAX_BATCH_BYTES: usize = 8 << 20;
const QUEUE_CAPACITY: usize = 16 << 10;
/// The limit on forwarding calls to the leader that are in flight at once.
const MAX_CONCURRENT_CALLS: usize = 16;

/// A command that waits to be forwarded to the leader, with the channel for its result.
pub struct Forwarded {
    pub leader: Peer,
    pub command: Command,
    pub response: oneshot::Sender<Delivery>,
}

/// The result of forwarding a command to the leader.
pub enum Delivery {
    Responded(wire::Outcome),
    /// The call failed, and the leader may or may not have received the command.
    Unknown,
    /// No connection could be made, so the command can safely be proposed again.
    NotSent,
}

pub type Forwarder = mpsc::Sender<Forwarded>;

pub fn channel() -> (Forwarder, mpsc::Receiver<Forwarded>) {
    mpsc::channel(QUEUE_CAPACITY)
}

/// Forwards queued commands in batches, one call for each batch, until the queue is closed.
pub async fn serve(consensus: &Arc<Consensus>, queue: &mut mpsc::Receiver<Forwarded>) {
    let calls = Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS));
    let mut next = None;
    loop {
        let Some(first) = (match next.take() {
            Some(forwarded) => Some(forwarded),
            None => queue.recv().await,
        }) else {
            return;
        };
        let Ok(call) = calls.clone().acquire_owned().await else {
            return;
        };
        let leader = first.leader.clone();
        let mut bytes = first.command.encoded.len();
        let mut batch = vec![first];
        while batch.len() < MAX_BATCH_COMMANDS && bytes < MAX_BATCH_BYTES {
            match queue.try_recv() {
                Ok(forwarded) if forwarded.leader == leader => {
                    bytes += forwarded.command.encoded.len();
                    batch.push(forwarded);
                }
                Ok(forwarded) => {
                    next = Some(forwarded);
                    break;
                }
                Err(_) => break,
            }
        }
        let consensus = consensus.clone();
        keelson_process::spawn(async move {
            let _call = call;
            send(&consensus, &leader, batch).await;
        });
    }
}

/// Proposes a batch to the leader, waits until this member has applied it, and sends each caller
/// its result.
async fn send(consensus: &Consensus, leader: &Peer, batch: Vec<Forwarded>) {
    let (commands, responses): (Vec<_>, Vec<_>) = batch
        .into_iter()
        .map(|forwarded| (forwarded.command.encoded, forwarded.response))
        .unzip();
    let request = wire::ProposeRequest {
        cluster_id: consensus.cluster_id(),
        commands,
    };
    let response = match consensus.dialer().client(leader) {
        Ok(mut client) => consensus
            .unless_replaced(leader, client.propose(request))
            .await
            .map(tonic::Response::into_inner),
        Err(status) => Err(status),
    };
    match response {
        Ok(response) => {
            // A client that then reads from this member, serializably, must see what it wrote.
            consensus.machine().wait_applied(response.index).await;
            for (reply, outcome) in responses.into_iter().zip(response.outcomes) {
                let _ = reply.send(Delivery::Responded(outcome));
            }
        }
        Err(status) => {
            tracing::debug!(%status, "the leader did not take forwarded commands");
            let was_called = !is_connect_error(&status);
            for reply in responses {
                let _ = reply.send(if was_called {
                    Delivery::Unknown
                } else {
                    Delivery::NotSent
                });
            }
        }
    }
}

fn is_connect_error(status: &tonic::Status) -> bool {
    let mut causes =
        std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.any(|cause| cause.is::<tonic::ConnectError>())
}

#[cfg(test)]
mod tests {
    use keelson_grpc::raft::raft_client::RaftClient;

    use super::*;

    #[tokio::test]
    async fn who_could_not_be_called_does_not_have_it() {
        // Nobody listens where a listener was just now.
        let closed =
            std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = format!("http://{}", closed.expect("a port"));
        let channel = tonic::transport::Endpoint::from_shared(address)
            .expect("an address")
            .connect_lazy();
        let refused = RaftClient::new(channel)
            .propose(wire::ProposeRequest::default())
            .await
            .expect_err("refused");
        assert!(is_connect_error(&refused), "{refused:?}");
        assert!(!is_connect_error(&tonic::Status::unavailable(
            "the stream broke off"
        )));
    }
}
