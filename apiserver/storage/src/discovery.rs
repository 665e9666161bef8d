//! Learns all members of the store, and has the API server leave one that hangs or is cut off from
//! the others.
//!
//! The question is the linearizable list of members: to serve it, a member must hear from a leader
//! and apply what is committed.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::{MemberListRequest, MemberListResponse};
use parking_lot::Mutex;
use tonic::transport::Channel;

use super::endpoints::Endpoints;

const AMONG_SEVERAL: Duration = Duration::from_millis(250);
/// A store of one member is only asked whether it has grown.
const ALONE: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Discovery {
    /// The gRPC channels whose last request got a response, keyed by member URL.
    channels: Mutex<HashMap<Arc<str>, Channel>>,
    newest: Mutex<MemberListResponse>,
}

/// Ends with the endpoints.
pub(super) async fn run(endpoints: Weak<Endpoints>) {
    keelson_process::supervised!("store-failover", follow_members(&endpoints)).await
}

async fn follow_members(endpoints: &Weak<Endpoints>) {
    let discovery = Discovery::default();
    while let Some(endpoints) = endpoints.upgrade() {
        endpoints
            .choice()
            .look(&|url| Box::pin(discovery.responds(&endpoints, url)))
            .await;
        let members = discovery.newest.lock().members.clone();
        let pause = if members.len() == 1 {
            ALONE
        } else {
            AMONG_SEVERAL
        };
        endpoints.learn(
            members
                .into_iter()
                .filter(|member| !member.is_learner)
                .flat_map(|member| member.client_ur_ls),
        );
        let all = endpoints.choice().all();
        discovery.channels.lock().retain(|url, _| all.contains(url));
        keelson_process::next_poll(pause).await;
    }
}

impl Discovery {
    async fn responds(&self, endpoints: &Endpoints, url: Arc<str>) -> bool {
        let known = self.channels.lock().remove(&url);
        let channel = match known {
            Some(channel) => Ok(channel),
            None => endpoints.dial(&url).await,
        };
        let Ok(channel) = channel else { return false };
        let listed = ClusterClient::new(channel.clone())
            .member_list(MemberListRequest { linearizable: true })
            .await;
        let Ok(listed) = listed else { return false };
        *self.newest.lock() = listed.into_inner();
        self.channels.lock().insert(url, channel);
        true
    }
}
