//! A local volume outlives its deleted claim for a while, so that `keelson undelete` can bring the data back. Internal.
//!
//! The PersistentVolume stays Released, and is deleted as usual when its time is over. So the API shows what is kept, and each step
//! is a conditional write to that one object: a volume is either bound again or erased.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::meta;

/// How long the data stays. A new volume takes it from its StorageClass, and its claim or its node can shorten it.
pub const KEEP_DELETED: &str = "keelson.dev/keep-deleted";
/// On a volume: the [`owner`] of its claim.
pub const OWNER: &str = "keelson.dev/owner";
/// On what `keelson undelete` has created. A Namespace has the UID of the earlier one, and a claim the name of its earlier volume.
pub const UNDELETED_FROM: &str = "keelson.dev/undeleted-from";

/// Reads [`KEEP_DELETED`]. A mistake in it must not erase data early, so it stands for a day.
fn period(value: &str) -> Duration {
    keelson_formats::durations::parse(value.trim()).unwrap_or(Duration::from_secs(24 * 3600))
}

/// Returns the period that an object's annotations name, if any.
pub fn period_in(annotations: &Option<BTreeMap<String, String>>) -> Option<Duration> {
    annotations.as_ref()?.get(KEEP_DELETED).map(|value| period(value))
}

/// Whether a volume stays for a period once it is released.
pub fn is_kept(volume: &Value) -> bool {
    meta::deletion_timestamp(volume).is_none()
        && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        && meta::annotation(volume, KEEP_DELETED).is_some_and(|value| !period(value).is_zero())
}

/// Whoever knows the UID of a deleted namespace can continue it, so a volume shows only a hash.
pub fn owner(namespace_uid: &str) -> String {
    Sha256::digest(namespace_uid).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a namespace is the one in a volume's [`OWNER`], or has been undeleted from it. Its name may have passed to another team.
pub fn is_owner(recorded: Option<&str>, namespace_uid: &str, undeleted_from: Option<&str>) -> bool {
    [namespace_uid].into_iter().chain(undeleted_from).any(|uid| recorded == Some(&owner(uid)))
}
