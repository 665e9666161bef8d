//! A snapshot is a view of the state: the index knows which records belong to it, the database has
//! them.
//!
//! Taking one costs nothing but the state's sync, by which the log before it is no longer needed.
//! One is only spelled out, record by record, when it is sent to a member that is too far behind.

use std::sync::Arc;

use bytes::Bytes;
use keelson_grpc::etcdserverpb::LeaseGrantRequest;
use keelson_grpc::repair::FingerprintResponse;
use prost::Message as _;

use crate::disk::{self, Damage, NextState};
use crate::mvcc::{self, Digest, Key, State, Verifier};

/// The version of the record layout in a transferred snapshot.
pub const FORMAT: u32 = 1;

/// The content of a snapshot, as openraft passes it around.
#[derive(Clone)]
pub enum SnapshotData {
    /// A pinned view of this member's own state.
    Own(Box<Pinned>),
    /// A database that was received from the leader and is not installed yet.
    Received(NextState),
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Own(pinned) => {
                write!(formatter, "snapshot at revision {}", pinned.state.revision)
            }
            Self::Received(_) => formatter.write_str("received"),
        }
    }
}

/// Keeps compaction from removing records for as long as a clone of it exists.
#[derive(Clone, Default)]
pub struct Pin(Arc<()>);

impl Pin {
    /// Returns true if a clone exists, which means that a snapshot is in use.
    pub fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// A view of the state whose records compaction does not remove until the view is dropped.
#[derive(Clone)]
pub struct Pinned {
    pub state: State,
    pub(super) digest: Option<Digest>,
    pub(super) damage: Damage,
    pub(super) _pin: Pin,
}

impl Pinned {
    /// Iterates over all records in a fixed order, and ends with an error if they do not match the
    /// stored digest. Deleted keys keep their history until it is compacted.
    pub fn records(&self) -> impl Iterator<Item = disk::Result<(Vec<u8>, Bytes)>> + '_ {
        let mut records = self
            .metadata_records()
            .into_iter()
            .map(Ok)
            .chain(self.revisions());
        let mut verifier = Some(Verifier::default());
        std::iter::from_fn(move || {
            let outcome = match records.next() {
                Some(Ok((key, value))) => {
                    verifier.as_mut()?.take(&key, &value).map(|()| (key, value))
                }
                Some(Err(error)) => Err(error),
                None => Err(verifier.take()?.finish().err()?),
            };
            Some(self.damage.note(outcome))
        })
    }

    /// Computes the fingerprint of the state at `revision`, and reports any corruption that it
    /// meets. See [`mvcc::fingerprint`].
    pub fn fingerprint(&self, revision: i64) -> Result<FingerprintResponse, mvcc::Error> {
        mvcc::fingerprint(&self.state, revision).inspect_err(|error| {
            if let mvcc::Error::Disk(error) = error {
                self.damage.report_if_damage(error);
            }
        })
    }

    /// Encodes the records other than keys and values: the head, the membership, leases, alarms and
    /// members.
    fn metadata_records(&self) -> Vec<(Vec<u8>, Bytes)> {
        let state = &self.state;
        let mut records = vec![
            (
                Key::Head.encode(),
                Bytes::from(Digest::head(self.digest, state)),
            ),
            (
                Key::Membership.encode(),
                state.position.membership.encode_to_vec().into(),
            ),
        ];
        for (id, lease) in &state.leases {
            let grant = LeaseGrantRequest {
                id: *id,
                ttl: lease.ttl,
            };
            records.push((Key::Lease(*id).encode(), grant.encode_to_vec().into()));
        }
        for (member, alarm) in &state.alarms {
            records.push((Key::Alarm(*member, *alarm).encode(), Bytes::new()));
        }
        for (id, member) in &state.members {
            records.push((Key::Member(*id).encode(), member.encode_to_vec().into()));
        }
        records
    }

    /// Iterates over the record of every revision of every key. A missing record is skipped here,
    /// and the verifier detects it.
    fn revisions(&self) -> impl Iterator<Item = disk::Result<(Vec<u8>, Bytes)>> + '_ {
        let state = &self.state;
        state
            .keys
            .into_order()
            .flat_map(|indexed| indexed.revisions(state.revision))
            .filter_map(|revision| {
                let key = Key::Record(revision).encode();
                state
                    .storage
                    .get(&key)
                    .map(|record| Some((key, record?)))
                    .transpose()
            })
    }
}
