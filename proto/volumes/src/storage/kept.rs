//! A local volume outlives its deleted claim for a while, so that `keelson undelete` can bring the
//! data back.
//!
//! The PersistentVolume stays Released, and is deleted as usual when its time is over. So the API
//! shows what is kept, and each step is a conditional write to that one object: a volume is either
//! bound again or erased.

use std::collections::BTreeMap;
use std::time::Duration;

use keelson_objects::meta;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// How long a volume's data is kept after its claim is deleted. A new volume takes the period from
/// its StorageClass, and its claim or its node can shorten it.
pub const KEEP_DELETED: &str = "keelson.dev/keep-deleted";
/// On a volume: the [`owner`] of its claim.
pub const OWNER: &str = "keelson.dev/owner";
/// On an object that `keelson undelete` has created: for a Namespace the UID of the deleted one,
/// and for a claim the name of its earlier volume.
pub const UNDELETED_FROM: &str = "keelson.dev/undeleted-from";

/// Parses [`KEEP_DELETED`]. An invalid value counts as one day, because a typo must not erase data
/// early.
fn period(value: &str) -> Duration {
    keelson_formats::durations::parse(value.trim()).unwrap_or(Duration::from_secs(24 * 3600))
}

/// Returns the period that an object's annotations name, if any.
pub fn period_in(annotations: &Option<BTreeMap<String, String>>) -> Option<Duration> {
    annotations
        .as_ref()?
        .get(KEEP_DELETED)
        .map(|value| period(value))
}

/// Returns true if the volume is kept for a period after it is released.
pub fn is_kept(volume: &Value) -> bool {
    meta::deletion_timestamp(volume).is_none()
        && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        && meta::annotation(volume, KEEP_DELETED).is_some_and(|value| !period(value).is_zero())
}

/// Returns the value of [`OWNER`] for a namespace. It is a hash, because anybody who knows the UID
/// of a deleted namespace can undelete from it.
pub fn owner(namespace_uid: &str) -> String {
    Sha256::digest(namespace_uid)
        .iter()
        .take(16)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Returns true if the namespace is the one in a volume's [`OWNER`], or was undeleted from that
/// one. Names are not compared, because a name may have passed to another team.
pub fn is_owner(recorded: Option<&str>, namespace_uid: &str, undeleted_from: Option<&str>) -> bool {
    [namespace_uid]
        .into_iter()
        .chain(undeleted_from)
        .any(|uid| recorded == Some(&owner(uid)))
}
