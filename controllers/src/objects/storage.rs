//! What the controllers of storage share: claims, volumes and classes as they are found in caches.

use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource;
use keelson_client::ObjectKey;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::storage::{claim_behind, claim_of, volume_name};
use keelson_formats::quantity::{Format, Quantity};
use keelson_volumes::standby;
use keelson_volumes::storage::{PROVISIONED_BY, directories};

use crate::objects::meta;
use crate::objects::slim::Pod;

/// The index of volumes that nobody has, by their class.
pub const FREE: &str = "free";
/// The index of claims that have no volume yet, by the class that they name.
pub const WAITING: &str = "waiting";
/// The index of volumes by the claim that they are for, and of pods by the claims that they use, as
/// keys.
pub const CLAIM: &str = "claim";
/// The index of CSI volumes by [`disk_key`].
pub const DISK: &str = "disk";
pub const CSI_PLUGIN: &str = "kubernetes.io/csi/";

/// The driver and the handle of a CSI volume, as a node's status lists them. Several
/// PersistentVolumes may have the same.
pub fn disk_key(volume: &PersistentVolume) -> Option<String> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some(format!(
        "{CSI_PLUGIN}{}^{}",
        source.driver, source.volume_handle
    ))
}

/// The key of the claim that the volume is for.
pub fn claim_key(volume: &PersistentVolume) -> Option<String> {
    let claim = claim_of(volume)?;
    Some(meta::join_key(
        claim.namespace.as_deref()?,
        claim.name.as_deref()?,
    ))
}

/// Whether the claim and the volume name each other.
pub fn belongs_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim) == volume.metadata.name.as_deref()
        && claim_of(volume).is_some_and(|it| it.uid == claim.metadata.uid)
}

pub fn bound_volume(
    volumes: &Informer<PersistentVolume>,
    claim: &PersistentVolumeClaim,
) -> Option<Arc<PersistentVolume>> {
    volumes
        .get("", volume_name(claim)?)
        .filter(|volume| belongs_to(volume, claim))
}

/// Returns the loss that the claim allows an automatic failover, or why its annotations are
/// invalid.
pub fn max_data_loss(claim: &PersistentVolumeClaim) -> Result<Option<std::time::Duration>, String> {
    let [request, limit] = [standby::REQUEST, standby::MAX_DATA_LOSS]
        .map(|key| meta::annotation(&claim.metadata, key));
    standby::max_data_loss(request, limit)
}

/// Returns true if the volume is a directory or an image of the built-in provisioner.
pub fn is_local(volume: &PersistentVolume) -> bool {
    meta::annotation(&volume.metadata, PROVISIONED_BY) == Some(directories::PROVISIONER)
}

/// Returns a number of bytes in its canonical form, such as `2Gi`.
pub fn quantity(bytes: u64) -> resource::Quantity {
    resource::Quantity(
        Quantity::units(bytes.try_into().unwrap_or(i64::MAX), Format::BinarySi).to_string(),
    )
}

/// The keys of the claims that a pod uses.
pub fn claims_of_pod(pod: &Pod) -> Vec<String> {
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| claim_behind(meta::name(&pod.metadata), volume));
    claims
        .map(|claim| meta::join_key(meta::namespace(&pod.metadata), &claim))
        .collect()
}

/// What these controllers work on, one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Item {
    Claim(ObjectKey),
    Volume(ObjectKey),
}

impl fmt::Display for Item {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim(key) => write!(formatter, "claim {key}"),
            Self::Volume(key) => write!(formatter, "volume {key}"),
        }
    }
}

/// What to tell the user in an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub is_warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Notice {
    pub fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            is_warning: false,
            reason,
            message: message.into(),
        }
    }

    pub fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            is_warning: true,
            reason,
            message: message.into(),
        }
    }

    pub fn record(&self, events: &EventRecorder, about: &ObjectReference) {
        match self.is_warning {
            true => events.warning(about, self.reason, self.message.as_str()),
            false => events.normal(about, self.reason, self.message.as_str()),
        }
    }
}
