//! What a member does for another one that checks or repairs itself.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use keelson_grpc::raft::SnapshotChunk;
use keelson_grpc::repair::repair_server::{Repair, RepairServer};
use keelson_grpc::repair::{
    CopyStateRequest, FingerprintRequest, FingerprintResponse, ReplaceRequest, ReplaceResponse,
};
use tonic::{Request, Response, Status};

use crate::raft::{Consensus, MAX_PEER_MESSAGE, off_thread, snapshot_chunks};

/// The asker is up to date, and this member may be a little behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

pub struct RepairService(Arc<Consensus>);

impl RepairService {
    pub fn server(consensus: Arc<Consensus>) -> RepairServer<Self> {
        RepairServer::new(Self(consensus)).max_encoding_message_size(MAX_PEER_MESSAGE)
    }

    fn check(&self, cluster_id: u64) -> Result<(), Status> {
        match cluster_id == self.0.cluster_id() {
            true => Ok(()),
            false => Err(Status::aborted(
                "it belongs to another cluster, as after a restore or a recovery",
            )),
        }
    }

    async fn wait_applied(&self, index: u64) -> Result<(), Status> {
        let applied =
            tokio::time::timeout(CATCH_UP_TIMEOUT, self.0.machine().wait_applied(index)).await;
        applied.map_err(|_| Status::unavailable("it has not applied enough of the log"))
    }
}

#[tonic::async_trait]
impl Repair for RepairService {
    async fn fingerprint(
        &self,
        request: Request<FingerprintRequest>,
    ) -> Result<Response<FingerprintResponse>, Status> {
        let FingerprintRequest {
            cluster_id,
            index,
            revision,
        } = request.into_inner();
        self.check(cluster_id)?;
        self.wait_applied(index).await?;
        let machine = self.0.machine().clone();
        let computed = off_thread::run(move || machine.pinned_state().fingerprint(revision)).await;
        let computed = computed.map_err(|error| Status::internal(error.to_string()))?;
        computed
            .map(Response::new)
            .map_err(|error| Status::unavailable(error.to_string()))
    }

    type CopyStateStream = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

    async fn copy_state(
        &self,
        request: Request<CopyStateRequest>,
    ) -> Result<Response<Self::CopyStateStream>, Status> {
        let CopyStateRequest {
            cluster_id,
            least_index,
        } = request.into_inner();
        self.check(cluster_id)?;
        self.wait_applied(least_index).await?;
        let machine = self.0.machine().clone();
        let pinned = off_thread::run(move || machine.pinned_state()).await;
        let pinned = pinned.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(Box::pin(
            snapshot_chunks(None, 0, pinned).map(Ok),
        )))
    }

    async fn replace(
        &self,
        request: Request<ReplaceRequest>,
    ) -> Result<Response<ReplaceResponse>, Status> {
        self.0
            .replace_member_here(request.get_ref())
            .await
            .map(Response::new)
    }
}
