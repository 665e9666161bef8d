//! A member that has lost its log comes back as a learner with a new ID, catches up, and becomes a
//! voter again.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keelson_files::Durable;
use keelson_grpc::raft as wire;
use keelson_grpc::raft::change_members_request::Change;
use keelson_grpc::repair::{ReplaceRequest, ReplaceResponse};
use keelson_process::BoxError;

use super::record::{Phase, RecordFile};
use crate::disk::DataDirectory;
use crate::raft::{Consensus, Dialer, Peer, off_thread};

const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);
const REPLACE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Asks the members that `peer` knows, since the leader may have joined while this member was away.
pub async fn request(
    dialer: &Dialer,
    peer: &Peer,
    request: &ReplaceRequest,
) -> Result<ReplaceResponse, BoxError> {
    let mut client = dialer.client(peer)?;
    let identified = tokio::time::timeout(
        IDENTIFY_TIMEOUT,
        client.identify(wire::IdentifyRequest { asker: 0 }),
    );
    let members = identified.await??.into_inner().members;
    let others = members
        .into_iter()
        .filter(|node| node.peer_urls != request.peer_urls);
    let asked = others.map(|node| {
        Box::pin(async move {
            let mut client = dialer.repair_client(&Peer {
                name: node.name,
                urls: node.peer_urls,
            })?;
            client.replace(request.clone()).await
        })
    });
    let mut asked: futures::stream::FuturesUnordered<_> = asked.collect();
    let mut failure: BoxError = "no member leads".into();
    while let Some(outcome) =
        tokio::time::timeout(REPLACE_TIMEOUT, futures::StreamExt::next(&mut asked)).await?
    {
        match outcome {
            Ok(response) => return Ok(response.into_inner()),
            // Only a leader knows.
            Err(status) if status.code() == tonic::Code::Aborted => {
                failure = status.message().into()
            }
            Err(_) => {}
        }
    }
    Err(failure)
}

/// Returns when a replacement has its vote back; at once if this member is none.
pub async fn finish(consensus: &Consensus, record: &Arc<RecordFile>, data_dir: &Path) {
    remove_damaged_data(consensus, data_dir).await;
    let Some(repair) = record
        .repair()
        .filter(|repair| repair.phase == Phase::CatchingUp)
    else {
        return;
    };
    let is_voter = || {
        consensus
            .members()
            .iter()
            .any(|(id, _, is_learner)| *id == consensus.id() && !is_learner)
    };
    while repair.promotes && !is_voter() {
        if let Err(status) = consensus
            .change_members(Change::Promote(consensus.id()), false)
            .await
        {
            tracing::debug!(error = %status, "this member is not promoted yet");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tracing::warn!(
        cause = repair.cause,
        "this member has repaired itself; check its disk"
    );
    let record = record.clone();
    let _ = off_thread::run(move || record.enter(Phase::Done, None)).await;
}

/// Removes what a repair has set aside, when this member has all that the cluster has committed.
async fn remove_damaged_data(consensus: &Consensus, data_dir: &Path) {
    let path = DataDirectory::set_aside_path(data_dir);
    if !path.exists() {
        return;
    }
    while consensus.read_barrier().await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if let Ok(Err(error)) = off_thread::run(move || Durable.remove(&path)).await {
        tracing::warn!(%error, "cannot remove the damaged data; the next start tries again");
    }
}
