//! Changes of the store's members.

use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest,
};
use keelson_terminal::Result;

use super::access::{Access, refused};

pub async fn remove(access: &Access, id: u64) -> Result<()> {
    let removed = ClusterClient::new(access.any().await?)
        .member_remove(MemberRemoveRequest { id })
        .await;
    removed
        .map(drop)
        .map_err(|status| refused("remove the member", &status))
}

pub async fn update(access: &Access, id: u64, peer_ur_ls: Vec<String>) -> Result<()> {
    let updated = ClusterClient::new(access.any().await?)
        .member_update(MemberUpdateRequest { id, peer_ur_ls })
        .await;
    updated
        .map(drop)
        .map_err(|status| refused("update the member", &status))
}

pub async fn promote(access: &Access, id: u64) -> Result<()> {
    let mut client = ClusterClient::new(access.any().await?);
    let promoted = client.member_promote(MemberPromoteRequest { id }).await;
    promoted
        .map(drop)
        .map_err(|status| refused("promote the member", &status))
}

pub async fn announce(access: &Access, peer_ur_ls: Vec<String>) -> Result<MemberAddResponse> {
    let mut client = ClusterClient::new(access.any().await?);
    let added = client
        .member_add(MemberAddRequest {
            peer_ur_ls,
            is_learner: true,
        })
        .await;
    added
        .map(tonic::Response::into_inner)
        .map_err(|status| refused("add the member", &status))
}
