//! The objects that a token is bound to, by the rules of upstream's
//! `pkg/serviceaccount/{claims,legacy}.go`.

use std::sync::atomic::{AtomicI64, Ordering};

use apiserver_cache::Cache;
use apiserver_registry::Registry;
use serde::Deserialize;

use crate::authentication::legacy;

/// How many seconds a token stays valid after its object's deletionTimestamp. It is also the
/// allowed clock skew.
pub(super) const LEEWAY: u64 = 60;

/// An object that must exist for a token to be valid, such as its ServiceAccount or pod.
pub(super) struct BoundObject {
    resource: &'static str,
    name: String,
    requirement: Requirement,
    /// A revision at which the object met the requirement and was not being deleted: it is parsed
    /// once for each change, not for each request.
    good_revision: AtomicI64,
}

/// What must be true of a bound object for the token to be valid.
pub(super) enum Requirement {
    /// The object has this UID, and any deletionTimestamp is less than `grace` seconds ago. Without
    /// `grace` it must have none.
    Uid { uid: String, grace: Option<u64> },
    /// The object is a Secret that still holds the legacy token.
    HoldsToken,
}

/// The part of a bound object's JSON that is parsed.
#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    uid: String,
    deletion_timestamp: Option<String>,
}

impl BoundObject {
    pub fn new(resource: &'static str, name: &str, requirement: Requirement) -> BoundObject {
        BoundObject {
            resource,
            name: name.to_owned(),
            requirement,
            good_revision: AtomicI64::new(0),
        }
    }

    /// Returns true if the object is in the watch cache and meets its requirement at `now`, in
    /// seconds since the epoch.
    pub fn upholds(
        &self,
        token: &str,
        namespace: &str,
        now: u64,
        registry: &Registry,
        cache: &Cache,
    ) -> bool {
        let Some(kind) = registry.served_resource("", self.resource) else {
            return false;
        };
        let namespace = if kind.namespaced() { namespace } else { "" };
        let Some(entry) = cache.get(&kind, namespace, &self.name) else {
            return false;
        };
        if entry.revision() == self.good_revision.load(Ordering::Relaxed) {
            return true;
        }
        let is_good = match &self.requirement {
            Requirement::HoldsToken => entry
                .value()
                .is_ok_and(|secret| legacy::is_held(token, &secret)),
            Requirement::Uid { uid, grace } => {
                let json = entry.to_json();
                let Ok(Object { metadata }) = serde_json::from_slice(&json) else {
                    return false;
                };
                if let Some(deleted) = &metadata.deletion_timestamp {
                    return metadata.uid == *uid
                        && grace.is_some_and(|grace| is_within(deleted, grace, now));
                }
                metadata.uid == *uid
            }
        };
        if is_good {
            self.good_revision
                .store(entry.revision(), Ordering::Relaxed);
        }
        is_good
    }
}

/// Returns true if `now` is less than `grace` seconds after the timestamp `deleted`.
fn is_within(deleted: &str, grace: u64, now: u64) -> bool {
    let deleted = deleted
        .parse::<jiff::Timestamp>()
        .ok()
        .and_then(|time| u64::try_from(time.as_second()).ok());
    deleted.is_some_and(|deleted| now < deleted + grace)
}
