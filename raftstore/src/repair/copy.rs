//! A damaged state is replaced by another member's. The log and the vote stay, so this needs no
//! quorum and no new ID.

use std::path::Path;
use std::time::Duration;

use keelson_grpc::repair::CopyStateRequest;
use keelson_process::BoxError;

use crate::disk::{Batch, DataDirectory, NextState, StateDirectory, States as _};
use crate::mvcc::State;
use crate::raft::{Dialer, Peer, off_thread};

/// A member that sends nothing for so long has stopped.
const SILENCE: Duration = Duration::from_secs(30);

pub async fn from(
    dialer: &Dialer,
    peer: &Peer,
    root: &Path,
    cache: u64,
    least_index: u64,
) -> Result<(), BoxError> {
    let mut client = dialer.repair_client(peer)?;
    let asked = client.copy_state(CopyStateRequest {
        cluster_id: dialer.cluster_id(),
        least_index,
    });
    let mut chunks = tokio::time::timeout(SILENCE, asked).await??.into_inner();
    let mut states = StateDirectory::new(
        DataDirectory::take(root)?.ok_or("the data directory is gone")?,
        cache,
    );
    let next = states.begin()?;
    loop {
        let chunk = tokio::time::timeout(SILENCE, chunks.message())
            .await??
            .ok_or("its state ended early")?;
        let mut batch = Batch::default();
        chunk
            .records
            .into_iter()
            .for_each(|record| batch.put(record.key.to_vec(), record.value));
        let storage = next.storage.clone();
        off_thread::run(move || storage.write(batch)).await??;
        if chunk.end.is_some() {
            return adopt(states, next).await;
        }
    }
}

async fn adopt(mut states: StateDirectory, next: NextState) -> Result<(), BoxError> {
    let adopted = off_thread::run(move || {
        next.storage.sync()?;
        State::load(next.storage.clone())?;
        states.adopt(&next)
    });
    Ok(adopted.await??)
}
