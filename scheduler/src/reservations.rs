//! Pods that have a node and wait for their volumes there: they are bound when all of these are.
//!
//! Pure: what has become of the claims is read from the cluster's state. The scheduler asks for
//! volumes by writing to claims and volumes, and others make and bind them; who fails to make one
//! takes the node away from its claim.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use keelson_client::storage::{claim_of, is_bound, is_reachable, volume_name};
use keelson_client::{Cached, ObjectKey, annotation, is_later};
use keelson_volumes::storage::SELECTED_NODE;
use tokio::time::Instant;
use tracing::Span;

use crate::cluster::{ClusterState, PodInfo, Storage};
use crate::filters::volumes::Plan;

/// Volumes that take longer than this are given up, as upstream does it.
const TIMEOUT: Duration = Duration::from_secs(600);

pub struct Reservation {
    pub pod: Arc<PodInfo>,
    pub node: String,
    pub attempts: u32,
    pub span: Span,
    pub since: Instant,
    pub plan: Plan,
    /// The versions in which claims and volumes carry the request; none until it is written.
    pub written: Option<Written>,
}

/// The versions of the objects of a plan, in its order.
#[derive(Debug, Default)]
pub struct Written {
    pub volumes: Vec<String>,
    pub claims: Vec<String>,
}

#[derive(Debug, PartialEq)]
pub enum Progress {
    Waits,
    Done,
    Failed(String),
}

impl Reservation {
    pub fn progress(&self, cluster: &ClusterState, now: Instant) -> Progress {
        if now.duration_since(self.since) > TIMEOUT {
            return Progress::Failed("binding volumes: context deadline exceeded".to_owned());
        }
        let Some(written) = &self.written else {
            return Progress::Waits;
        };
        let failed = |why| Progress::Failed(format!("binding volumes: {why}"));
        for ((claim, volume), version) in self.plan.bindings.iter().zip(&written.volumes) {
            let name = volume.metadata.name.as_deref().unwrap_or_default();
            let Some(volume) = cluster.storage.volume(name) else {
                return failed(format!(
                    "failed to check binding: could not find v1.PersistentVolume {name:?}"
                ));
            };
            if is_later(version, volume.resource_version()) {
                return Progress::Waits;
            }
            if claim_of(volume).and_then(|owner| owner.uid.as_deref()) != Some(claim.uid()) {
                return failed(format!("ClaimRef got reset for pv {name:?}"));
            }
        }
        for (claim, version) in self.plan.provisions.iter().zip(&written.claims) {
            let key = claim.key();
            let Some(claim) = cluster.storage.claim(&key) else {
                return failed(format!(
                    "failed to check provisioning pvc: could not find v1.PersistentVolumeClaim \"{key}\""
                ));
            };
            if is_later(version, claim.resource_version()) {
                return Progress::Waits;
            }
            let node = annotation(&claim.metadata, SELECTED_NODE);
            if node != Some(&self.node) {
                return failed(format!("provisioning failed for PVC {:?}", key.name));
            }
        }
        let mut claims = self
            .plan
            .claims()
            .map(|claim| cluster.storage.claim(&claim.key()));
        if !claims.all(|claim| claim.is_some_and(|claim| is_bound(claim))) {
            return Progress::Waits;
        }
        match self.unreachable(cluster) {
            Some(volume) => failed(format!(
                "pv {volume:?} node affinity doesn't match node {:?}",
                self.node
            )),
            None => Progress::Done,
        }
    }

    /// A volume that was made or bound where the pod is not to be.
    fn unreachable(&self, cluster: &ClusterState) -> Option<String> {
        let node = cluster.node(&self.node)?;
        let volume = |claim: &ObjectKey| {
            cluster
                .storage
                .volume(volume_name(cluster.storage.claim(claim)?)?)
        };
        let mut volumes = self.plan.claims().filter_map(|claim| volume(&claim.key()));
        let volume = volumes.find(|volume| !is_reachable(volume, |key| node.label(key)))?;
        volume.metadata.name.clone()
    }
}

/// All of them, by pod and by claim.
#[derive(Default)]
pub struct Reservations {
    pods: HashMap<ObjectKey, Reservation>,
    claims: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
}

impl Reservations {
    /// Keeps the volumes from others, too.
    pub fn add(&mut self, reservation: Reservation, storage: &mut Storage) {
        for (claim, volume) in &reservation.plan.bindings {
            storage.promise(
                volume.metadata.name.as_deref().unwrap_or_default(),
                &claim.key(),
            );
        }
        for claim in &reservation.plan.provisions {
            storage.place(&claim.key(), &reservation.node);
        }
        for claim in reservation.plan.claims() {
            self.claims
                .entry(claim.key())
                .or_default()
                .insert(reservation.pod.key.clone());
        }
        self.pods.insert(reservation.pod.key.clone(), reservation);
    }

    pub fn remove(&mut self, pod: &ObjectKey, storage: &mut Storage) -> Option<Reservation> {
        let reservation = self.pods.remove(pod)?;
        for claim in reservation.plan.claims().map(|claim| claim.key()) {
            if let Some(pods) = self.claims.get_mut(&claim) {
                pods.remove(pod);
                if pods.is_empty() {
                    self.claims.remove(&claim);
                    storage.settle(&claim);
                }
            }
        }
        Some(reservation)
    }

    pub fn get_mut(&mut self, pod: &ObjectKey) -> Option<&mut Reservation> {
        self.pods.get_mut(pod)
    }

    pub fn get(&self, pod: &ObjectKey) -> Option<&Reservation> {
        self.pods.get(pod)
    }

    /// The pods that wait for this claim.
    pub fn of_claim(&self, claim: &ObjectKey) -> Vec<ObjectKey> {
        self.claims
            .get(claim)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    pub fn all(&self) -> Vec<ObjectKey> {
        self.pods.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PersistentVolumeClaim;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{cluster, pod};

    fn claim(version: &str, more: Value) -> Arc<PersistentVolumeClaim> {
        let mut claim = json!({"metadata": {"name": "data", "namespace": "default", "resourceVersion": version}, "spec": {}});
        keelson_objects::value::merge_patch(&mut claim, &more);
        Arc::new(serde_json::from_value(claim).expect("a claim"))
    }

    #[test]
    fn a_pod_waits_until_its_volume_is_there_or_failed() {
        let mut cluster = cluster(&["a"]);
        let key = ObjectKey::new("default", "data");
        let (pod, since) = (pod("p", json!({})), Instant::now());
        let plan = Plan {
            provisions: vec![claim("5", json!({}))],
            ..Plan::default()
        };
        let reservation = Reservation {
            pod,
            node: "a".to_owned(),
            attempts: 1,
            span: Span::none(),
            since,
            plan,
            written: None,
        };
        let mut reservations = Reservations::default();
        reservations.add(reservation, &mut cluster.storage);
        let pod = reservations.of_claim(&key).remove(0);

        let mut after = |claim: Arc<PersistentVolumeClaim>, written: Option<&str>| {
            cluster.storage.set_claim(&key, Some(claim));
            let reservation = reservations.get_mut(&pod).expect("it is reserved");
            reservation.written = written.map(|version| Written {
                claims: vec![version.to_owned()],
                ..Written::default()
            });
            reservation.progress(&cluster, since)
        };
        let placed = json!({"metadata": {"annotations": {SELECTED_NODE: "a"}}});
        let mut bound = placed.clone();
        bound["metadata"]["annotations"]["pv.kubernetes.io/bind-completed"] = "yes".into();
        bound["spec"]["volumeName"] = "v".into();
        assert_eq!(after(claim("5", json!({})), None), Progress::Waits);
        assert_eq!(
            after(claim("5", json!({})), Some("10")),
            Progress::Waits,
            "the cache is behind"
        );
        assert_eq!(after(claim("10", placed), Some("10")), Progress::Waits);
        assert_eq!(after(claim("12", bound), Some("10")), Progress::Done);
        let failed = "binding volumes: provisioning failed for PVC \"data\"".to_owned();
        assert_eq!(
            after(claim("12", json!({})), Some("10")),
            Progress::Failed(failed)
        );

        let late = since + TIMEOUT + Duration::from_secs(1);
        assert!(matches!(
            reservations.pods[&pod].progress(&cluster, late),
            Progress::Failed(_)
        ));
        reservations.remove(&pod, &mut cluster.storage);
        assert!(reservations.all().is_empty() && reservations.of_claim(&key).is_empty());
    }
}
