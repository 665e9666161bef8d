//! Renewals of Kubernetes Leases, which are all that an idle cluster writes, and which nobody
//! misses after a power cut.
//!
//! The only member of a cluster acknowledges a renewal before it is on the disk. Renewals wait in
//! the log's memory, and go to the disk in front of the next other entry, or when [`MAX_DEFERRED`]
//! have come together. So no other write is less durable, and none that depends on a Lease is on
//! the disk without it. Those that were overwritten by then are written without their values.
//!
//! A crash loses the waiting ones, and with them revisions that clients have seen. Each start
//! therefore [skips](skip_revisions) as many as can be lost. All of this is made of ordinary
//! commands, so that earlier releases can read the log.
//!
//! With several members nothing is deferred: a member that forgot what it has acknowledged would
//! break Raft.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use futures::future::try_join_all;
use keelson_grpc::etcdserverpb::compare::{CompareResult, TargetUnion};
use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use keelson_grpc::raft::command::Change;
use keelson_grpc::{RENEWAL, RENEWED_PREFIXES, raft as wire};

use super::Consensus;
use super::types::{Command, Entry, Payload};
use crate::mvcc;
use crate::rejection::Rejection;

/// The most renewals that can be acknowledged without being on disk. A later release may raise it
/// but never lower it, because a start must skip every revision that the previous release may have
/// lost.
pub const MAX_DEFERRED: usize = 256;
/// The scratch key that is written repeatedly, and then deleted, to skip revisions.
const SKIP_KEY: &[u8] = b"keelson.dev/skipping-revisions";
/// How many Leases get a new revision in one transaction.
const LEASES_PER_TRANSACTION: usize = 128;

/// The precondition of a transaction that renews a Lease.
struct Renewal<'a> {
    compare: &'a Compare,
    /// The revision of the value that it replaces.
    replaces: i64,
}

/// Parses an entry as a Lease renewal: a compare-and-swap on an existing Lease that the API server
/// has marked as a renewal. Returns `None` for any other entry.
fn renewal(entry: &Entry) -> Option<Renewal<'_>> {
    let Payload::Normal(command) = &entry.payload else {
        return None;
    };
    let Some(Change::Txn(txn)) = &command.message.change else {
        return None;
    };
    let ([compare], [success], [read, mark]) =
        (&txn.compare[..], &txn.success[..], &txn.failure[..])
    else {
        return None;
    };
    let (
        Some(Request::RequestPut(put)),
        Some(Request::RequestRange(_)),
        Some(Request::RequestRange(mark)),
    ) = (&success.request, &read.request, &mark.request)
    else {
        return None;
    };
    let Some(TargetUnion::ModRevision(replaces @ 1..)) = compare.target_union else {
        return None;
    };
    let is_renewal = mark.key == RENEWAL.as_bytes()
        && compare.result() == CompareResult::Equal
        && (compare.key == put.key && compare.range_end.is_empty() && put.lease == 0)
        && RENEWED_PREFIXES
            .iter()
            .any(|prefix| put.key.starts_with(prefix.as_bytes()));
    is_renewal.then_some(Renewal { compare, replaces })
}

pub fn is_renewal(entry: &Entry) -> bool {
    renewal(entry).is_some()
}

/// Returns the deferred renewals for writing, without the values that later ones have overwritten.
/// Replaying them gives the same revisions and the same newest values.
///
/// Whether a renewal succeeded is not known here. But if two later revisions of its Lease were
/// read, a later renewal did.
pub fn condensed(deferred: &[Entry]) -> Vec<Entry> {
    let mut read: HashMap<&Bytes, BTreeSet<i64>> = HashMap::new();
    for Renewal { compare, replaces } in deferred.iter().filter_map(renewal) {
        read.entry(&compare.key).or_default().insert(replaces);
    }
    let without_value = |entry: &Entry| {
        let Renewal { compare, replaces } = renewal(entry)?;
        read.get(&compare.key)?.range(replaces..).nth(2)?;
        let txn = TxnRequest {
            compare: vec![compare.clone()],
            success: vec![touch(&compare.key)],
            failure: Vec::new(),
        };
        let command = Command::new(&wire::Command {
            change: Some(Change::Txn(txn)),
        })
        .ok()?;
        Some(Entry {
            log_id: entry.log_id,
            payload: Payload::Normal(command),
        })
    };
    deferred
        .iter()
        .map(|entry| without_value(entry).unwrap_or_else(|| entry.clone()))
        .collect()
}

/// Builds an operation that gives the key a new revision and changes nothing else.
fn touch(key: &Bytes) -> RequestOp {
    let put = PutRequest {
        key: key.clone(),
        ignore_value: true,
        ignore_lease: true,
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

/// Goes past every revision that a lost renewal may have had, and then gives each Lease a new one:
/// an API server that has outlived this member's last process may hold a Lease that the store has
/// lost, and its watch now corrects that.
///
/// To be called after recovery, before anything else is written. It can be repeated.
pub async fn skip_revisions(consensus: &Consensus) -> Result<(), Rejection> {
    let state = consensus.machine().state();
    let mut leases = Vec::new();
    for prefix in RENEWED_PREFIXES {
        // '0' is the character after '/'.
        let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
        let request = RangeRequest {
            key: prefix.into(),
            range_end,
            keys_only: true,
            ..RangeRequest::default()
        };
        let found = mvcc::range(&state, &state, &request).map_err(|_| Rejection::Corrupt)?;
        leases.extend(found.kvs.into_iter().map(|lease| lease.key));
    }
    if leases.is_empty() || consensus.members().len() > 1 {
        return Ok(());
    }
    let propose = |change| {
        consensus.propose(wire::Command {
            change: Some(change),
        })
    };
    let key = Bytes::from_static(SKIP_KEY);
    let skip = || {
        Change::Put(PutRequest {
            key: key.clone(),
            ..PutRequest::default()
        })
    };
    try_join_all((0..MAX_DEFERRED).map(|_| propose(skip()))).await?;
    let touches = leases.chunks(LEASES_PER_TRANSACTION).map(|keys| {
        Change::Txn(TxnRequest {
            success: keys.iter().map(touch).collect(),
            ..TxnRequest::default()
        })
    });
    let removal = Change::DeleteRange(DeleteRangeRequest {
        key,
        ..DeleteRangeRequest::default()
    });
    try_join_all(touches.chain([removal]).map(propose))
        .await
        .map(drop)
}
