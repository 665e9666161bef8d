//! Batches concurrent proposals on their way into the log.
//!
//! tokio runs a woken task next, ahead of the tasks that were ready already. Of many concurrent
//! commands, openraft's task would take the first and be woken again by the second, and each turn
//! of it costs as much as all its other work for a command. So a collector takes the proposals, and
//! yields once to let every ready task add its own.

use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc;

use super::machine::RaftHandle;
use super::types::{Command, TypeConfig};

/// How many proposals can be queued. Further callers wait for a free slot.
const QUEUE_CAPACITY: usize = 4096;

pub type Responder = ProgressResponder<TypeConfig, ClientWriteResult<TypeConfig>>;

/// A queued command, with the channel for its result.
pub struct Proposed {
    pub command: Command,
    pub responder: Responder,
}

pub type Proposer = mpsc::Sender<Proposed>;

pub fn channel() -> (Proposer, mpsc::Receiver<Proposed>) {
    mpsc::channel(QUEUE_CAPACITY)
}

/// Passes queued proposals to openraft in batches. Returns when openraft has stopped, which waiting
/// callers learn from their dropped responders.
pub async fn serve(raft: &RaftHandle, queue: &mut mpsc::Receiver<Proposed>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, QUEUE_CAPACITY).await > 0 {
        tokio::task::yield_now().await;
        while let Ok(proposed) = queue.try_recv() {
            batch.push(proposed);
        }
        for Proposed { command, responder } in batch.drain(..) {
            if raft
                .client_write_ff(command, Some(responder))
                .await
                .is_err()
            {
                return;
            }
        }
    }
}
