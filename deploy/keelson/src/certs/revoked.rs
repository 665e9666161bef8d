//! The list of revoked certificates: one key of the store, outside of what the API serves.
//!
//! API servers read it every second (apiserver/src/authentication/revocation.rs).

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_wire::etcdserverpb::kv_client::KvClient;
use keelson_wire::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, in_time};
use crate::layout::Layout;
use crate::pki::Certificate;
use crate::store::{Access, Endpoints};

const KEY: &str = "/keelson/revoked-certificates";
const TIMEOUT: Duration = Duration::from_secs(15);
/// With names of a usual length, this many fit into one value of the store.
const MOST_ENTRIES: usize = 5000;
const ATTEMPTS: usize = 5;
/// How long API servers may take to read a change, and how long writing one should take.
const PROPAGATION: SignedDuration = SignedDuration::from_secs(2);
const WRITING: SignedDuration = SignedDuration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The certificate's common name.
    pub name: String,
    /// In milliseconds since the epoch.
    pub revoked_at: i64,
    /// With it, the name's certificates for this key are revoked. Without, all that were issued until then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_sha256: Option<String>,
}

impl Entry {
    pub fn covers(&self, certificate: &Certificate) -> bool {
        let is_older = || certificate.issued.as_millisecond() <= self.revoked_at;
        self.name == certificate.name
            && self.key_sha256.as_ref().map_or_else(is_older, |key| *key == certificate.key_sha256)
    }
}

async fn store(layout: &Layout) -> Result<KvClient<tonic::transport::Channel>> {
    Ok(KvClient::new(Access::new(layout, Endpoints::default())?.any().await?))
}

/// With the revision at which the list was stored.
pub async fn read(layout: &Layout) -> Result<(Vec<Entry>, i64)> {
    let what = "read the list of revoked certificates";
    let request = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
    match in_time(what, TIMEOUT, store(layout).await?.range(request)).await?.into_inner().kvs.pop() {
        Some(found) => {
            Ok((serde_json::from_slice(&found.value).map_err(|error| Error::tried(what, error))?, found.mod_revision))
        }
        None => Ok((Vec::new(), 0)),
    }
}

/// Fails if a certificate, in DER form, is revoked.
pub async fn refuse(layout: &Layout, der: &[u8]) -> Result<()> {
    let certificate = Certificate::of_der(der).ok_or_else(|| Error::new("the certificate cannot be read"))?;
    match read(layout).await?.0.iter().any(|entry| entry.covers(&certificate)) {
        true => Err(Error::new(format!("the certificate of {} has been revoked", certificate.name))
            .hint("join again with a new token")),
        false => Ok(()),
    }
}

/// Revokes the name's certificates for one key, or all that it has. Returns when the API servers have had time to read that.
pub async fn add(layout: &Layout, name: &str, key_sha256: Option<String>) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let (mut entries, revision) = read(layout).await?;
        entries.retain(|entry| entry.name != name || entry.key_sha256 != key_sha256);
        if entries.len() >= MOST_ENTRIES {
            return Err(Error::new(format!("the list of revoked certificates is full: it has {MOST_ENTRIES} entries"))
                .hint("see `keelson certs revoke --list`, and --undo those whose certificates have expired"));
        }
        // It counts from when every server knows it, or the holder could get a new certificate meanwhile.
        let effective = Timestamp::now() + WRITING + PROPAGATION;
        entries.push(Entry {
            name: name.to_owned(),
            revoked_at: effective.as_millisecond(),
            key_sha256: key_sha256.clone(),
        });
        if write(layout, &entries, revision).await? && Timestamp::now() + PROPAGATION <= effective {
            let left = effective.duration_since(Timestamp::now()).clamp(SignedDuration::ZERO, WRITING + PROPAGATION);
            tokio::time::sleep(left.unsigned_abs() + Duration::from_millis(1)).await;
            return Ok(());
        }
    }
    Err(busy())
}

/// Takes out the name's entry for one key, or all its entries. Returns how many there were.
pub async fn remove(layout: &Layout, name: &str, key_sha256: Option<&str>) -> Result<usize> {
    for _ in 0..ATTEMPTS {
        let (mut entries, revision) = read(layout).await?;
        let before = entries.len();
        entries
            .retain(|entry| entry.name != name || (key_sha256.is_some() && entry.key_sha256.as_deref() != key_sha256));
        if entries.len() == before || write(layout, &entries, revision).await? {
            return Ok(before - entries.len());
        }
    }
    Err(busy())
}

fn busy() -> Error {
    Error::new("the store is slow, or somebody else is changing the list of revoked certificates")
        .hint("type the command again")
}

/// False: the list has changed since `revision`.
async fn write(layout: &Layout, entries: &[Entry], revision: i64) -> Result<bool> {
    let value = serde_json::to_vec(entries).expect("entries are always JSON");
    let put =
        request_op::Request::RequestPut(PutRequest { key: KEY.into(), value: value.into(), ..Default::default() });
    let (target, target_union) =
        (compare::CompareTarget::Mod.into(), Some(compare::TargetUnion::ModRevision(revision)));
    let request = TxnRequest {
        compare: vec![Compare { key: KEY.into(), target, target_union, ..Compare::default() }],
        success: vec![RequestOp { request: Some(put) }],
        failure: Vec::new(),
    };
    let written = in_time("write the list of revoked certificates", TIMEOUT, store(layout).await?.txn(request)).await?;
    Ok(written.into_inner().succeeded)
}
