//! Serves the promises under which fenced pods run. A promise reads only memory, so it needs no
//! disk and no leader.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use keelson_fencing::voter::{Ledger, Position};
use keelson_grpc::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use keelson_grpc::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, request_op};
use keelson_grpc::promises::promises_server::{self, PromisesServer};
use keelson_grpc::promises::{
    Promise, RenewRequest, RevokeRequest, RevokeResponse, Statement, SurveyRequest,
};
use keelson_grpc::raft::Command;
use keelson_grpc::raft::command::Change;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use crate::mvcc::State;
use crate::raft::Consensus;

/// A node's epoch is the revision of the empty value under this prefix and its name. The index has
/// that in memory.
const EPOCH_PREFIX: &str = "/keelson/revoked-leases/";
const NODE_PREFIX: &str = "system:node:";
const CONTROLLERS: &str = "system:kube-controller-manager";
/// It holds the names of 5,000 nodes.
const MAX_SURVEY_BYTES: usize = 2 << 20;
const MAX_RENEWAL_BYTES: usize = 1 << 10;

pub struct Promises {
    /// It is weak, or the listener would keep the database open.
    consensus: OnceLock<Weak<Consensus>>,
    ledger: Mutex<Ledger>,
    started: Instant,
}

impl Promises {
    pub fn new() -> Arc<Promises> {
        Arc::new(Promises {
            consensus: OnceLock::new(),
            ledger: Mutex::default(),
            started: Instant::now(),
        })
    }

    /// Begins to serve once the member has applied all revocations. openraft's recovery is not
    /// enough for that: a follower may have applied an entry that it had not synced.
    pub async fn open(self: Arc<Self>, consensus: Arc<Consensus>) {
        while consensus.read_barrier().await.is_err() {
            tokio::time::sleep(consensus.settings().election_timeout).await;
        }
        self.consensus.get_or_init(|| Arc::downgrade(&consensus));
    }

    /// Returns the service for a certificate with this common name, if that is a node's or the
    /// controllers'.
    pub fn service_for(self: &Arc<Self>, common_name: &str) -> Option<PromisesServer<Caller>> {
        let (node, limit) = match common_name {
            CONTROLLERS => (None, MAX_SURVEY_BYTES),
            other => (
                Some(other.strip_prefix(NODE_PREFIX)?.to_owned()),
                MAX_RENEWAL_BYTES,
            ),
        };
        Some(
            PromisesServer::new(Caller {
                promises: self.clone(),
                node,
            })
            .max_decoding_message_size(limit),
        )
    }

    fn consensus(&self) -> Result<Arc<Consensus>, Status> {
        self.consensus
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| Status::unavailable("this member is starting"))
    }

    fn respond<T>(
        &self,
        decide: impl FnOnce(&mut Ledger, Position, &State, Duration) -> Option<T>,
    ) -> Result<Response<T>, Status> {
        let consensus = self.consensus()?;
        // All is read under the lock, so that no promise of an epoch follows the statement that
        // this epoch is revoked.
        let mut ledger = self.ledger.lock();
        let (membership, state) = (consensus.voters(), consensus.machine().state());
        let position = Position {
            voter: consensus.id(),
            membership,
            applied_index: state.applied_index(),
        };
        let response = decide(&mut ledger, position, &state, self.started.elapsed());
        response
            .map(Response::new)
            .ok_or_else(|| Status::unavailable("the members are changing"))
    }
}

fn key(node: &str) -> Bytes {
    format!("{EPOCH_PREFIX}{node}").into()
}

fn epoch(state: &State, node: &str) -> i64 {
    state
        .keys
        .get(&key(node))
        .map_or(0, |key| key.newest().revision.main)
}

pub struct Caller {
    promises: Arc<Promises>,
    /// `None` stands for the controllers.
    node: Option<String>,
}

impl Caller {
    fn require_controllers(&self) -> Result<(), Status> {
        if self.node.is_none() {
            Ok(())
        } else {
            Err(Status::permission_denied("a node may only renew its lease"))
        }
    }
}

#[tonic::async_trait]
impl promises_server::Promises for Caller {
    async fn renew(&self, _: Request<RenewRequest>) -> Result<Response<Promise>, Status> {
        let node = self
            .node
            .as_ref()
            .ok_or_else(|| Status::permission_denied("only a node has a lease"))?;
        self.promises.respond(|ledger, position, state, now| {
            ledger.promise(position, node, epoch(state, node), now)
        })
    }

    async fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<Statement>, Status> {
        self.require_controllers()?;
        let nodes = request.get_ref().nodes.iter();
        self.promises.respond(|ledger, position, state, now| {
            ledger.state(
                position,
                nodes.map(|node| (node.clone(), epoch(state, node))),
                now,
            )
        })
    }

    async fn revoke(
        &self,
        request: Request<RevokeRequest>,
    ) -> Result<Response<RevokeResponse>, Status> {
        self.require_controllers()?;
        let RevokeRequest { node, epoch } = request.into_inner();
        let is_current = Compare {
            key: key(&node),
            result: CompareResult::Less.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(epoch.saturating_add(1))),
            ..Compare::default()
        };
        let put = request_op::Request::RequestPut(PutRequest {
            key: key(&node),
            ..PutRequest::default()
        });
        let success = vec![RequestOp { request: Some(put) }];
        let change = Change::Txn(TxnRequest {
            compare: vec![is_current],
            success,
            failure: Vec::new(),
        });
        // The caller learns the outcome from its next survey.
        self.promises
            .consensus()?
            .propose(Command {
                change: Some(change),
            })
            .await?;
        Ok(Response::new(RevokeResponse {}))
    }
}
