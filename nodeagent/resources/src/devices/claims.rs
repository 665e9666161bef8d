//! ResourceClaims on the node: drivers prepare them for each sandbox, and unprepare them when their
//! last pod here has stopped.
//!
//! A claim is written down before its driver hears of it, and struck out after the driver has
//! unprepared it. Drivers take each call any number of times, so a crash between the two costs a
//! repeated call. Errors are upstream's texts.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use keelson_client::resource_claims::{Reference, is_reserved_for};
use prost::Message;

use super::Devices;
use super::record::{Claim, PreparedDevice};
use crate::spec;

/// The request of NodePrepareResources and of NodeUnprepareResources.
#[derive(Message)]
struct Request {
    #[prost(message, repeated, tag = "1")]
    claims: Vec<ClaimId>,
}

#[derive(Message)]
struct ClaimId {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    name: String,
}

#[derive(Message)]
struct PrepareResponse {
    /// The result for each ResourceClaim, keyed by UID.
    #[prost(btree_map = "string, message", tag = "1")]
    claims: BTreeMap<String, Prepared>,
}

#[derive(PartialEq, Message)]
struct Prepared {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<PreparedDevice>,
    #[prost(string, tag = "2")]
    error: String,
}

#[derive(Message)]
struct UnprepareResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    claims: BTreeMap<String, Unprepared>,
}

#[derive(PartialEq, Message)]
struct Unprepared {
    #[prost(string, tag = "1")]
    error: String,
}

impl Devices {
    #[keelson_process::boxed]
    pub async fn prepare(&self, pod: &Pod) -> Result<(), String> {
        let statuses = pod
            .status
            .as_ref()
            .and_then(|status| status.resource_claim_statuses.as_deref());
        for entry in spec::spec(pod).resource_claims.iter().flatten() {
            let reference = Reference::of(entry, statuses.unwrap_or_default());
            if reference == Reference::Pending {
                let (namespace, name) = (spec::namespace(pod), spec::name(pod));
                return Err(format!(
                    "pod \"{namespace}/{name}\": ResourceClaim not created yet"
                ));
            }
            if let Some(name) = reference.name() {
                let claim = self.fetch(pod, name, &reference).await?;
                self.prepare_claim(
                    spec::uid(pod),
                    Claim {
                        entry: entry.name.clone(),
                        ..claim
                    },
                )
                .await?;
            }
        }
        if let Some(name) = spec::extended_claim(pod).map(|status| &status.resource_claim_name) {
            let claim = self
                .fetch(pod, name, &Reference::Generated(name.clone()))
                .await?;
            self.prepare_claim(spec::uid(pod), claim).await?;
        }
        Ok(())
    }

    async fn fetch(&self, pod: &Pod, name: &str, reference: &Reference) -> Result<Claim, String> {
        let (namespace, pod_name, pod_uid) =
            (spec::namespace(pod), spec::name(pod), spec::uid(pod));
        let claim = self
            .client
            .namespaced::<ResourceClaim>(namespace)
            .get(name)
            .await;
        let claim = claim.map_err(|error| format!("fetch ResourceClaim {name}: {error}"))?;
        reference.check_owner(&claim, pod_name, pod_uid)?;
        let uid = claim.metadata.uid.clone().unwrap_or_default();
        if !is_reserved_for(&claim, pod_uid) {
            return Err(format!(
                "pod {pod_name} ({pod_uid}) is not allowed to use ResourceClaim {name} ({uid})"
            ));
        }
        let allocated = claim
            .status
            .and_then(|status| status.allocation?.devices?.results);
        let drivers = allocated
            .into_iter()
            .flatten()
            .map(|device| (device.driver, Vec::new()))
            .collect();
        Ok(Claim {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid,
            drivers,
            ..Claim::default()
        })
    }

    async fn prepare_claim(&self, pod_uid: &str, mut claim: Claim) -> Result<(), String> {
        // A pod that waits for a driver that is not there can be deleted without that driver.
        let mut drivers = Vec::new();
        for name in claim.drivers.keys() {
            drivers.push((name.clone(), self.driver(name).await?));
        }
        let _lock = self.lock(&claim.uid).await;
        self.write_down(pod_uid, &claim).await?;
        for (name, driver) in drivers {
            let response = driver
                .call::<PrepareResponse>("NodePrepareResources", &request(&claim))
                .await;
            let mut response =
                response.map_err(|error| format!("NodePrepareResources: {error}"))?;
            let prepared = response
                .claims
                .remove(&claim.uid)
                .ok_or("NodePrepareResources skipped 1 ResourceClaims")?;
            if !prepared.error.is_empty() {
                return Err(format!(
                    "NodePrepareResources failed for ResourceClaim {}: {}",
                    claim.name, prepared.error
                ));
            }
            claim.drivers.insert(name, prepared.devices);
        }
        self.write_down(pod_uid, &claim).await
    }

    async fn write_down(&self, pod_uid: &str, claim: &Claim) -> Result<(), String> {
        self.change_record(pod_uid, |record| {
            record
                .claims
                .retain(|known| (&known.entry, &known.uid) != (&claim.entry, &claim.uid));
            record.claims.push(claim.clone());
        })
        .await
    }

    pub(super) async fn unprepare(&self, pod_uid: &str, claim: &Claim) -> Result<(), String> {
        let _lock = self.lock(&claim.uid).await;
        let is_shared = self.records.lock().iter().any(|(holder, record)| {
            holder != pod_uid && record.claims.iter().any(|other| other.uid == claim.uid)
        });
        for name in claim.drivers.keys().filter(|_| !is_shared) {
            let driver = self.driver(name).await?;
            let response = driver
                .call::<UnprepareResponse>("NodeUnprepareResources", &request(claim))
                .await;
            let response = response.map_err(|error| format!("NodeUnprepareResources: {error}"))?;
            let outcome = response
                .claims
                .get(&claim.uid)
                .ok_or("NodeUnprepareResources skipped 1 ResourceClaims")?;
            if !outcome.error.is_empty() {
                return Err(format!(
                    "NodeUnprepareResources failed for ResourceClaim {}: {}",
                    claim.name, outcome.error
                ));
            }
        }
        self.change_record(pod_uid, |record| {
            record.claims.retain(|known| known.uid != claim.uid)
        })
        .await
    }
}

fn request(claim: &Claim) -> Request {
    let id = ClaimId {
        namespace: claim.namespace.clone(),
        uid: claim.uid.clone(),
        name: claim.name.clone(),
    };
    Request { claims: vec![id] }
}
