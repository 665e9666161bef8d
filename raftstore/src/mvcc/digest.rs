//! The count and the hash of a state's records. sled skips what it cannot read when it recovers,
//! without an error, so its word alone is not taken.
//!
//! The digest is a field of the state's head, and so is written in one batch with the records that
//! it covers, and travels with them in snapshots and backups. An earlier release drops the field
//! when it next writes the head: its state then has no digest, never a stale one.

use keelson_grpc::raft as wire;
use prost::Message;

use super::{Key, State};
use crate::disk::{Error, Result};

/// A sum, so that it follows each change without a pass over the state, and in any order.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Digest {
    #[prost(uint64, tag = "1")]
    pub records: u64,
    /// The sum of the CRC-32s of all records.
    #[prost(fixed64, tag = "2")]
    pub sum: u64,
}

/// Appended to an encoded [`wire::StateHead`], with which it makes one message.
#[derive(Message)]
struct HeadExtension {
    #[prost(message, optional, tag = "15")]
    digest: Option<Digest>,
}

impl Digest {
    /// Returns the digest of one record. Some records do not count: the head holds the digest
    /// itself, and the progress of a compaction or a transfer is no part of the state.
    pub fn of(key: &[u8], value: &[u8]) -> Self {
        match Key::decode(key) {
            Some(Key::Head | Key::Compacted | Key::Receipt) => Self::default(),
            // A state without a membership has no such record, and its snapshot has an empty one.
            Some(Key::Membership) if value.is_empty() => Self::default(),
            _ => {
                let mut checksum = crc32fast::Hasher::new();
                checksum.update(key);
                checksum.update(value);
                Self {
                    records: 1,
                    sum: checksum.finalize().into(),
                }
            }
        }
    }

    /// The state's head as it is stored.
    pub fn head(digest: Option<Self>, state: &State) -> Vec<u8> {
        let (revision, compacted, applied) =
            (state.revision, state.compacted, state.position.applied);
        Self::encode_head(
            digest,
            &wire::StateHead {
                revision,
                compacted,
                applied,
            },
        )
    }

    pub fn encode_head(digest: Option<Self>, head: &wire::StateHead) -> Vec<u8> {
        let extension = HeadExtension { digest };
        let mut encoded = Vec::with_capacity(head.encoded_len() + extension.encoded_len());
        head.encode_raw(&mut encoded);
        extension.encode_raw(&mut encoded);
        encoded
    }
}

impl std::ops::AddAssign for Digest {
    fn add_assign(&mut self, other: Self) {
        (self.records, self.sum) = (
            self.records.wrapping_add(other.records),
            self.sum.wrapping_add(other.sum),
        );
    }
}

impl std::ops::SubAssign for Digest {
    fn sub_assign(&mut self, other: Self) {
        (self.records, self.sum) = (
            self.records.wrapping_sub(other.records),
            self.sum.wrapping_sub(other.sum),
        );
    }
}

/// Checks all records of a state, in any order, against the head that is among them.
#[derive(Default)]
pub struct Verifier {
    found: Digest,
    stated: Option<Digest>,
    head_revision: i64,
    newest_revision: i64,
}

impl Verifier {
    pub fn take(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.found += Digest::of(key, value);
        match Key::decode(key) {
            Some(Key::Head) => {
                self.stated = HeadExtension::decode(value)?.digest;
                self.head_revision = wire::StateHead::decode(value)?.revision;
            }
            Some(Key::Record(revision)) => {
                self.newest_revision = self.newest_revision.max(revision.main)
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the head has a digest. That of an earlier release has none.
    pub fn is_stated(&self) -> bool {
        self.stated.is_some()
    }

    pub fn finish(&self) -> Result<Digest> {
        let what = match self.stated {
            Some(stated) if stated.records > self.found.records => "records are missing",
            Some(stated) if stated != self.found => "its records do not match their count and hash",
            _ if self.found.records > 0 && self.head_revision < self.newest_revision.max(1) => {
                "its head is missing, or older than its records"
            }
            _ => return Ok(self.found),
        };
        tracing::warn!(stated = ?self.stated, found = ?self.found, "a state fails its check");
        Err(Error::Damaged {
            path: "the state".into(),
            what,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Revision;

    fn verify(records: &[(Vec<u8>, Vec<u8>)]) -> Result<Digest> {
        let mut verifier = Verifier::default();
        records
            .iter()
            .try_for_each(|(key, value)| verifier.take(key, value))?;
        verifier.finish()
    }

    #[test]
    fn a_lost_changed_or_added_record_is_found() {
        let record = |main| {
            (
                Key::Record(Revision { main, sub: 0 }).encode(),
                vec![main as u8],
            )
        };
        let mut digest = Digest::default();
        let mut good: Vec<_> = (2..6).map(record).collect();
        good.iter()
            .for_each(|(key, value)| digest += Digest::of(key, value));
        let head = wire::StateHead {
            revision: 5,
            ..Default::default()
        };
        good.push((Key::Head.encode(), Digest::encode_head(Some(digest), &head)));
        assert_eq!(verify(&good).expect("whole"), digest);
        for at in 0..good.len() {
            let mut lost = good.clone();
            lost.remove(at);
            assert!(verify(&lost).is_err(), "without record {at}");
        }
        let mut changed = good.clone();
        changed[1].1[0] ^= 1;
        assert!(verify(&changed).is_err());
        assert!(verify(&[&good[..], &[(Key::Lease(1).encode(), Vec::new())]].concat()).is_err());
    }

    #[test]
    fn an_earlier_release_reads_the_head_and_drops_the_digest() {
        let head = wire::StateHead {
            revision: 5,
            compacted: 2,
            applied: None,
        };
        let stored = Digest::encode_head(Some(Digest { records: 9, sum: 9 }), &head);
        let rewritten = wire::StateHead::decode(&stored[..]).expect("a head");
        assert_eq!(rewritten, head);
        assert_eq!(
            verify(&[(Key::Head.encode(), rewritten.encode_to_vec())]).expect("unchecked"),
            Digest::default()
        );
    }
}
