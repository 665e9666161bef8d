//! A claim that one pod alone may use (ReadWriteOncePod) is used by one pod alone.

use std::collections::BTreeSet;

use keelson_client::ObjectKey;

use super::{Plugin, Rejection};
use crate::cluster::{ClusterState, PodChange, PodInfo};

const REASON: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

/// Returns the other scheduled pods that use one of this pod's ReadWriteOncePod claims.
pub fn rivals(cluster: &ClusterState, pod: &PodInfo) -> BTreeSet<ObjectKey> {
    let is_exclusive = |key: &ObjectKey| {
        let spec = cluster
            .storage
            .claim(key)
            .and_then(|claim| claim.spec.as_ref());
        spec.is_some_and(|spec| {
            spec.access_modes
                .iter()
                .flatten()
                .any(|mode| mode == "ReadWriteOncePod")
        })
    };
    let exclusive = pod
        .claims
        .iter()
        .map(|(key, _)| key)
        .filter(|key| is_exclusive(key));
    exclusive
        .flat_map(|key| cluster.users_of_claim(key))
        .filter(|user| **user != pod.key)
        .cloned()
        .collect()
}

/// Rejects the pod if any other pod (`rivals`) uses one of its ReadWriteOncePod claims.
pub(super) fn filter(rivals: &BTreeSet<ObjectKey>) -> Result<(), Rejection> {
    match rivals.is_empty() {
        true => Ok(()),
        false => Err(Rejection::new(Plugin::VolumeRestrictions, REASON, true)),
    }
}

/// Returns true if the change removes a pod that used one of this pod's PersistentVolumeClaims.
pub(super) fn may_turn(pod: &PodInfo, change: &PodChange) -> bool {
    let gone = change.before.as_ref().filter(|_| change.after.is_none());
    gone.is_some_and(|gone| gone.claims.iter().any(|used| pod.claims.contains(used)))
}
