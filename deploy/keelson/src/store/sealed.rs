//! A key of the store by which the servers agree on something secret.
//!
//! It lies outside of what the API serves. It is sealed with a secret that all servers share, so that a snapshot of the store gives
//! nothing away.

use std::time::Duration;

use keelson_wire::etcdserverpb::kv_client::KvClient;
use keelson_wire::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Access, Endpoints};
use crate::error::{Error, Result, in_time};
use crate::layout::Layout;
use crate::seal;

const TIMEOUT: Duration = Duration::from_secs(15);

pub struct SealedKey {
    pub key: &'static str,
    /// For error messages.
    pub what: &'static str,
}

async fn connect(layout: &Layout) -> Result<KvClient<tonic::transport::Channel>> {
    Ok(KvClient::new(Access::new(layout, Endpoints::default())?.any().await?))
}

impl SealedKey {
    /// With the revision at which it was stored, or 0.
    pub async fn read<Value: DeserializeOwned>(&self, layout: &Layout, secret: &str) -> Result<(Option<Value>, i64)> {
        let what = &format!("read {} from the store", self.what);
        let request = RangeRequest { key: self.key.into(), ..RangeRequest::default() };
        let found = in_time(what, TIMEOUT, connect(layout).await?.range(request)).await?.into_inner().kvs.pop();
        let Some(found) = found else { return Ok((None, 0)) };
        let mut text = Vec::new();
        seal::open(&found.value[..], &mut text, secret).map_err(|error| Error::tried(what, error))?;
        Ok((Some(serde_json::from_slice(&text).map_err(|error| Error::tried(what, error))?), found.mod_revision))
    }

    /// Returns the new revision. None: somebody else has written it since `revision`.
    pub async fn write(
        &self,
        layout: &Layout,
        secret: &str,
        value: &impl Serialize,
        revision: i64,
    ) -> Result<Option<i64>> {
        let what = &format!("write {} to the store", self.what);
        let (text, mut sealed) = (serde_json::to_vec(value).map_err(|error| Error::tried(what, error))?, Vec::new());
        seal::seal(&text[..], &mut sealed, secret, 1).map_err(|error| Error::tried(what, error))?;
        let unchanged = Compare {
            target: compare::CompareTarget::Mod.into(),
            key: self.key.into(),
            target_union: Some(compare::TargetUnion::ModRevision(revision)),
            ..Compare::default()
        };
        let put = PutRequest { key: self.key.into(), value: sealed.into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let request = TxnRequest { compare: vec![unchanged], success, failure: Vec::new() };
        let response = in_time(what, TIMEOUT, connect(layout).await?.txn(request)).await?.into_inner();
        Ok(response.succeeded.then(|| response.header.map_or(0, |header| header.revision)))
    }
}
