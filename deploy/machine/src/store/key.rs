//! A key of the store that `keelson` itself keeps, outside of what the API serves. It is changed by
//! compare-and-swap.

use std::time::Duration;

use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare,
    request_op,
};
use keelson_terminal::{Result, in_time};

use super::Access;
use crate::cluster::Layout;

const TIMEOUT: Duration = Duration::from_secs(15);

async fn connect(access: &Access) -> Result<KvClient<tonic::transport::Channel>> {
    Ok(KvClient::new(access.any().await?))
}

/// The value and the revision at which it was stored. `what` says in an error what was tried.
pub async fn get(layout: &Layout, key: &str, what: &str) -> Result<Option<(Vec<u8>, i64)>> {
    get_from(&Access::own(layout)?, key, what, false).await
}

/// Does what [`get`] does, in any store. A `serializable` read needs no quorum, and may be stale.
pub async fn get_from(
    access: &Access,
    key: &str,
    what: &str,
    serializable: bool,
) -> Result<Option<(Vec<u8>, i64)>> {
    let request = RangeRequest {
        key: key.to_owned().into(),
        serializable,
        ..RangeRequest::default()
    };
    let found = in_time(what, TIMEOUT, connect(access).await?.range(request))
        .await?
        .into_inner()
        .kvs
        .pop();
    Ok(found.map(|found| (found.value.to_vec(), found.mod_revision)))
}

/// Returns the new revision. None: somebody else has written the key since `revision`, which is 0
/// for one that did not exist.
pub async fn swap(
    layout: &Layout,
    key: &str,
    what: &str,
    value: Vec<u8>,
    revision: i64,
) -> Result<Option<i64>> {
    swap_in(&Access::own(layout)?, key, what, value, revision).await
}

/// Does what [`swap`] does, in any store.
pub async fn swap_in(
    access: &Access,
    key: &str,
    what: &str,
    value: Vec<u8>,
    revision: i64,
) -> Result<Option<i64>> {
    let unchanged = Compare {
        target: compare::CompareTarget::Mod.into(),
        key: key.to_owned().into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let success = vec![RequestOp {
        request: Some(request_op::Request::RequestPut(put)),
    }];
    // A full store takes it too: revocations and keys cannot wait.
    let mark = RangeRequest {
        key: keelson_grpc::ESSENTIAL.into(),
        ..RangeRequest::default()
    };
    let failure = vec![RequestOp {
        request: Some(request_op::Request::RequestRange(mark)),
    }];
    let request = TxnRequest {
        compare: vec![unchanged],
        success,
        failure,
    };
    let response = in_time(what, TIMEOUT, connect(access).await?.txn(request))
        .await?
        .into_inner();
    Ok(response
        .succeeded
        .then(|| response.header.map_or(0, |header| header.revision)))
}

pub async fn delete(layout: &Layout, key: &str, what: &str) -> Result<()> {
    let request = DeleteRangeRequest {
        key: key.to_owned().into(),
        ..DeleteRangeRequest::default()
    };
    in_time(
        what,
        TIMEOUT,
        connect(&Access::own(layout)?).await?.delete_range(request),
    )
    .await
    .map(drop)
}
