//! The peer listener of a member that does not take part yet.
//!
//! The socket is open from the start, so that founding members find each other while each of them
//! checks whether it is new ([`novelty`](crate::novelty)); but nothing of Raft is served before
//! that is known: a member that has lost its data would vote a second time, and would count for
//! entries that it no longer has.

use std::future::{Ready, ready};
use std::sync::{Arc, OnceLock};

use keelson_grpc::codec::FittingCodec;
use keelson_grpc::raft as wire;
use keelson_grpc::raft::raft_server::RaftServer;
use keelson_grpc::repair::repair_server::{self, Repair, RepairServer};
use parking_lot::Mutex;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};
use tower::Service as _;

use super::serving::body::Incoming;
use super::serving::{Handler, Reply};
use crate::raft::PeerService;

/// Cheap to clone: all clones open together.
#[derive(Clone, Default)]
pub struct Entrance {
    /// The cluster that this member's flags make, while it has no data and does not know that it
    /// had some.
    young: Arc<Mutex<Option<u64>>>,
    services: Arc<OnceLock<Services>>,
}

type Services = Box<dyn Fn(http::Request<Incoming>) -> Reply + Send + Sync>;

impl Entrance {
    pub fn set_young(&self, cluster_id: Option<u64>) {
        *self.young.lock() = cluster_id;
    }

    /// From now on these respond. It opens once.
    pub fn open(&self, raft: RaftServer<PeerService>, repair: RepairServer<impl Repair>) {
        let _ = self.services.set(Box::new(move |request| {
            match request.uri().path().split('/').nth(1) == Some(repair_server::SERVICE_NAME) {
                true => repair.clone().call(request),
                false => raft.clone().call(request),
            }
        }));
    }
}

impl Handler for Entrance {
    fn handle(&self, request: http::Request<Incoming>) -> Reply {
        if let Some(services) = self.services.get() {
            return services(request);
        }
        let young = self.young.lock().map(|cluster_id| Young { cluster_id });
        Box::pin(async move {
            match young.filter(|_| request.uri().path().ends_with("/Identify")) {
                Some(young) => Ok(Grpc::new(FittingCodec::default())
                    .unary(young, request)
                    .await),
                None => Ok(Status::unavailable("this member is starting").into_http()),
            }
        })
    }
}

/// What a member says of itself that knows nothing but its flags.
struct Young {
    cluster_id: u64,
}

impl UnaryService<wire::IdentifyRequest> for Young {
    type Response = wire::IdentifyResponse;
    type Future = Ready<Result<Response<wire::IdentifyResponse>, Status>>;

    fn call(&mut self, _: Request<wire::IdentifyRequest>) -> Self::Future {
        let (cluster_id, members) = (self.cluster_id, Vec::new());
        ready(Ok(Response::new(wire::IdentifyResponse {
            cluster_id,
            members,
            is_young: true,
            knows_asker: None,
        })))
    }
}
