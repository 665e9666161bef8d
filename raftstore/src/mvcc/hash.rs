//! One number for all that a store has at a revision: equal on every member, or one of them is
//! damaged.

use keelson_grpc::repair::FingerprintResponse;

use super::range::{Error, missing};
use super::{State, Values as _};
use crate::rejection::Rejection;

pub struct Hashed {
    pub hash: u32,
    pub compacted: i64,
    pub revision: i64,
}

/// The CRC-32 of the keys as they were at `revision` (0: now), with their values, versions and
/// leases.
pub fn hash_kv(state: &State, revision: i64) -> Result<Hashed, Error> {
    let at = if revision <= 0 {
        state.revision
    } else {
        revision
    };
    let mut hash = crc32fast::Hasher::new();
    hash.update(&state.compacted.to_be_bytes());
    hash_keys(state, at, &mut hash)?;
    Ok(Hashed {
        hash: hash.finalize(),
        compacted: state.compacted,
        revision: at,
    })
}

/// As [`hash_kv`], but equal also on members that have applied different compactions by now.
pub(crate) fn fingerprint(state: &State, revision: i64) -> Result<FingerprintResponse, Error> {
    let mut hash = crc32fast::Hasher::new();
    // A member that has applied as much as another and has not reached its revision differs from
    // it.
    let at = revision.min(state.revision);
    hash.update(&at.to_be_bytes());
    let keys = hash_keys(state, at, &mut hash)?;
    Ok(FingerprintResponse {
        keys,
        hash: hash.finalize().into(),
    })
}

/// Returns how many there are.
fn hash_keys(state: &State, at: i64, hash: &mut crc32fast::Hasher) -> Result<u64, Error> {
    if at > state.revision {
        return Err(Rejection::FutureRevision.into());
    }
    if at < state.compacted {
        return Err(Rejection::Compacted.into());
    }
    let mut count = 0;
    for indexed in state.keys.in_order().iter() {
        let Some(seen) = indexed.at(at) else { continue };
        let kv = state
            .value(seen.revision)?
            .ok_or_else(|| missing(state, at))?;
        let key = indexed.key();
        hash.update(&(key.len() as u64).to_be_bytes());
        hash.update(key);
        for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
            hash.update(&number.to_be_bytes());
        }
        hash.update(&kv.value);
        count += 1;
    }
    if state.keys.is_trimmed_beyond(at) {
        return Err(Rejection::Compacted.into());
    }
    Ok(count)
}
