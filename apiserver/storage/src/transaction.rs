//! The one transaction that the API server makes: write a key if it is still at the revision that
//! was read.

use bytes::Bytes;
use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    compare, response_op,
};
use keelson_grpc::mvccpb::KeyValue;

use super::encrypted::require_decrypted;
use super::{Error, ExtraOperation};

/// A value in the store, with the revisions at which its key was created and last modified.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    pub value: Bytes,
    pub create_revision: i64,
    pub revision: i64,
}

impl From<KeyValue> for Stored {
    fn from(pair: KeyValue) -> Stored {
        Stored {
            value: pair.value,
            create_revision: pair.create_revision,
            revision: pair.mod_revision,
        }
    }
}

/// Another key that must be at this revision for the write to commit.
#[derive(Debug, Clone)]
pub struct Condition {
    pub key: String,
    pub revision: i64,
}

/// A compare-and-swap that puts or deletes one key, with other conditions and operations in the
/// same transaction.
#[derive(Debug, Clone)]
pub struct Write {
    pub key: String,
    /// The modification revision that the key must have, or 0 if the key must not exist.
    pub expected: i64,
    /// None deletes the key.
    pub value: Option<Bytes>,
    /// The writer's leader-election Lease, which must be unchanged. This fences off a deposed
    /// leader.
    pub guard: Option<Condition>,
    /// Operations on other keys that commit together with this write.
    pub extra_operations: Vec<ExtraOperation>,
    /// The ID of the store lease with which the value expires, or 0 if it does not expire.
    pub lease: i64,
}

/// Whether a [`Write`] was committed, and if not, which of its conditions failed.
#[derive(Debug, PartialEq)]
pub enum Outcome {
    Committed {
        revision: i64,
        /// True if the store confirmed the commit. False if it is inferred that an earlier attempt,
        /// whose response was lost, committed. For such a delete, `revision` is only a lower bound.
        is_certain: bool,
    },
    /// Nothing was written. `current` is what the key holds, `guard_failed` and `companion_failed`
    /// say what else was not as expected.
    Refused {
        current: Option<Stored>,
        guard_failed: bool,
        companion_failed: bool,
    },
}

impl Write {
    /// Builds the store transaction. If a comparison fails, it reads every compared key, which
    /// shows which one failed.
    pub(crate) fn to_request(&self) -> TxnRequest {
        let key = Bytes::copy_from_slice(self.key.as_bytes());
        let mut compare = vec![at_revision(key.clone(), self.expected)];
        let mut success = Vec::with_capacity(1);
        success.push(match &self.value {
            Some(value) => put(key.clone(), value.clone(), self.lease),
            None => delete(key.clone()),
        });
        let mut failure = vec![read(key)];
        if let Some(guard) = &self.guard {
            let key = Bytes::copy_from_slice(guard.key.as_bytes());
            compare.push(at_revision(key.clone(), guard.revision));
            failure.push(read(key));
        }
        for extra in &self.extra_operations {
            match extra {
                ExtraOperation::Create { key, value } => {
                    let key = Bytes::copy_from_slice(key.as_bytes());
                    compare.push(at_revision(key.clone(), 0));
                    failure.push(read(key.clone()));
                    success.push(put(key, value.clone(), 0));
                }
                ExtraOperation::Update {
                    key,
                    revision,
                    value,
                } => {
                    let key = Bytes::copy_from_slice(key.as_bytes());
                    compare.push(at_revision(key.clone(), *revision));
                    failure.push(read(key.clone()));
                    success.push(put(key, value.clone(), 0));
                }
                ExtraOperation::Delete { key } => {
                    success.push(delete(Bytes::copy_from_slice(key.as_bytes())))
                }
                ExtraOperation::Unchanged { key, revision } => {
                    let key = Bytes::copy_from_slice(key.as_bytes());
                    compare.push(at_revision(key.clone(), *revision));
                    failure.push(read(key));
                }
            }
        }
        TxnRequest {
            compare,
            success,
            failure,
        }
    }

    /// Builds the transaction with an extra read of the key `mark` in its failure branch, by which
    /// the store recognizes a special write such as a Lease renewal.
    pub(crate) fn to_marked(&self, mark: &'static str) -> TxnRequest {
        let mut request = self.to_request();
        request
            .failure
            .push(read(Bytes::from_static(mark.as_bytes())));
        request
    }

    /// Interprets the transaction's response. With `may_have_committed`, the response to an earlier
    /// attempt was lost, so finding this write's own value (or no value, for a delete) counts as a
    /// commit.
    pub(crate) fn outcome(
        &self,
        response: TxnResponse,
        may_have_committed: bool,
    ) -> Result<Outcome, Error> {
        if response.succeeded {
            let revision = response
                .header
                .map(|header| header.revision)
                .ok_or(Error::Protocol("no header"))?;
            return Ok(Outcome::Committed {
                revision,
                is_certain: true,
            });
        }
        let mut ranges = response
            .responses
            .into_iter()
            .map(|response| match response.response {
                Some(response_op::Response::ResponseRange(range)) => {
                    Ok(range.kvs.into_iter().next().map(Stored::from))
                }
                _ => Err(Error::Protocol(
                    "the response to a range in a transaction is of another type",
                )),
            });
        let mut next = || {
            ranges.next().unwrap_or(Err(Error::Protocol(
                "the response to a transaction is too short",
            )))
        };
        let current = next()?;
        if let Some(current) = &current {
            require_decrypted(&self.key, &current.value)?;
        }
        if may_have_committed && let Some(revision) = self.committed_before(current.as_ref()) {
            return Ok(Outcome::Committed {
                revision,
                is_certain: false,
            });
        }
        let differs = |stored: Option<Stored>, revision: i64| {
            stored.map_or(0, |stored| stored.revision) != revision
        };
        let guard_failed = match &self.guard {
            Some(guard) => differs(next()?, guard.revision),
            None => false,
        };
        let mut companion_failed = false;
        for extra in &self.extra_operations {
            companion_failed |= match extra {
                ExtraOperation::Create { .. } => differs(next()?, 0),
                ExtraOperation::Update { revision, .. }
                | ExtraOperation::Unchanged { revision, .. } => differs(next()?, *revision),
                ExtraOperation::Delete { .. } => false,
            };
        }
        Ok(Outcome::Refused {
            current,
            guard_failed,
            companion_failed,
        })
    }

    /// Returns the revision of the commit if the key's `current` value shows that an earlier
    /// attempt of this write succeeded.
    fn committed_before(&self, current: Option<&Stored>) -> Option<i64> {
        match (&self.value, current) {
            (Some(ours), Some(stored))
                if stored.value == *ours && stored.revision > self.expected =>
            {
                Some(stored.revision)
            }
            // The UID shows that the create succeeded, and the object was modified since through
            // another server.
            (Some(ours), Some(stored))
                if self.expected == 0
                    && uid(ours).is_some_and(|own| uid(&stored.value) == Some(own)) =>
            {
                Some(stored.create_revision)
            }
            // The delete's own revision is unknown, so the last revision before it serves as a
            // lower bound.
            (None, None) => Some(self.expected),
            _ => None,
        }
    }
}

/// Reads `metadata.uid` from an object's JSON.
fn uid(object: &[u8]) -> Option<String> {
    serde_json::from_slice::<serde_json::Value>(object).ok()?["metadata"]["uid"]
        .as_str()
        .map(str::to_owned)
}

/// Builds the condition that `key` was last modified at `revision`. Revision 0 means that the key
/// does not exist.
fn at_revision(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key,
        range_end: Bytes::new(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
    }
}

fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key,
            value,
            lease,
            ..Default::default()
        })),
    }
}

fn delete(key: Bytes) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..Default::default()
        })),
    }
}

fn read(key: Bytes) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestRange(RangeRequest {
            key,
            ..Default::default()
        })),
    }
}

#[cfg(test)]
mod tests {
    use keelson_grpc::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp};

    use super::*;

    fn write(value: Option<&'static str>) -> Write {
        let value = value.map(Bytes::from);
        Write {
            key: "/registry/pods/a/b".into(),
            expected: 7,
            value,
            guard: None,
            extra_operations: Vec::new(),
            lease: 0,
        }
    }

    fn refused(found: &[Option<(&'static str, i64)>]) -> TxnResponse {
        let range = |found: &Option<(&'static str, i64)>| {
            let pair = |(value, revision): (&'static str, i64)| KeyValue {
                value: value.into(),
                mod_revision: revision,
                ..Default::default()
            };
            let range = RangeResponse {
                kvs: found.map(pair).into_iter().collect(),
                ..Default::default()
            };
            ResponseOp {
                response: Some(response_op::Response::ResponseRange(range)),
            }
        };
        let header = Some(ResponseHeader {
            revision: 99,
            ..Default::default()
        });
        TxnResponse {
            header,
            succeeded: false,
            responses: found.iter().map(range).collect(),
        }
    }

    #[test]
    fn a_lost_response_is_told_from_a_lost_race() {
        let ours = Some(("new", 9));
        let theirs = Some(("other", 9));
        let committed = |revision| {
            Ok::<_, ()>(Outcome::Committed {
                revision,
                is_certain: false,
            })
        };
        let lost = |found: Option<(&'static str, i64)>| {
            let current = found.map(|(value, revision)| Stored {
                value: value.into(),
                create_revision: 0,
                revision,
            });
            Ok::<_, ()>(Outcome::Refused {
                current,
                guard_failed: false,
                companion_failed: false,
            })
        };
        let table = [
            (Some("new"), ours, true, committed(9)),
            (Some("new"), ours, false, lost(ours)),
            (Some("new"), theirs, true, lost(theirs)),
            (None, None, true, committed(7)),
            (None, None, false, lost(None)),
            (None, theirs, true, lost(theirs)),
        ];
        for (value, found, may_have_committed, expected) in table {
            let outcome = write(value)
                .outcome(refused(&[found]), may_have_committed)
                .map_err(|_| ());
            assert_eq!(
                outcome, expected,
                "{value:?} {found:?} {may_have_committed}"
            );
        }
    }

    #[test]
    fn a_creation_whose_response_was_lost_is_known_by_its_uid() {
        let creation = Write {
            expected: 0,
            ..write(Some(r#"{"metadata":{"uid":"a"}}"#))
        };
        for (found, is_ours) in [
            (r#"{"metadata":{"uid":"a"},"status":{}}"#, true),
            (r#"{"metadata":{"uid":"b"}}"#, false),
        ] {
            let outcome = creation.outcome(refused(&[Some((found, 9))]), true);
            assert_eq!(
                matches!(outcome, Ok(Outcome::Committed { .. })),
                is_ours,
                "{found}"
            );
        }
    }

    #[test]
    fn a_rejection_names_the_condition_that_failed() {
        let mut guarded = write(Some("new"));
        guarded.guard = Some(Condition {
            key: "/registry/leases/x".into(),
            revision: 5,
        });
        guarded.extra_operations = vec![
            ExtraOperation::Delete { key: "gone".into() },
            ExtraOperation::Create {
                key: "ip".into(),
                value: "{}".into(),
            },
        ];
        guarded.extra_operations.push(ExtraOperation::Update {
            key: "quota".into(),
            revision: 4,
            value: "{}".into(),
        });
        let request = guarded.to_request();
        assert_eq!(
            (
                request.compare.len(),
                request.success.len(),
                request.failure.len()
            ),
            (4, 4, 4)
        );
        for (guard, ip, quota, expected) in [
            (5, None, 4, (false, false)),
            (6, None, 4, (true, false)),
            (5, Some(("x", 3)), 4, (false, true)),
            (5, None, 8, (false, true)),
        ] {
            let response = refused(&[
                Some(("old", 7)),
                Some(("lease", guard)),
                ip,
                Some(("quota", quota)),
            ]);
            match guarded.outcome(response, false) {
                Ok(Outcome::Refused {
                    guard_failed,
                    companion_failed,
                    ..
                }) => {
                    assert_eq!((guard_failed, companion_failed), expected);
                }
                other => panic!("{other:?}"),
            }
        }
    }
}
