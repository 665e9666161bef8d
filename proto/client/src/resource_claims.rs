//! How pods and ResourceClaims belong together: the rules that the scheduler, the node agents and
//! the controllers have to agree about (`k8s.io/dynamic-resource-allocation/resourceclaim`).

use k8s_openapi::api::core::v1::{PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};

/// The scheduler puts it on a claim before it allocates devices, and the controller removes it when
/// it frees them.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// Which ResourceClaim an entry of a pod's `spec.resourceClaims` stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// One that the pod names, and that other pods may use too.
    Named(String),
    /// One that was generated from a template. It must be owned by the pod.
    Generated(String),
    /// It has not been generated yet.
    Pending,
    /// The pod's status says that none is needed.
    NotNeeded,
}

impl Reference {
    /// `statuses` is the pod's `status.resourceClaimStatuses`.
    pub fn of(entry: &PodResourceClaim, statuses: &[PodResourceClaimStatus]) -> Reference {
        if let Some(name) = &entry.resource_claim_name {
            return Reference::Named(name.clone());
        }
        match statuses.iter().find(|status| status.name == entry.name) {
            Some(status) => status
                .resource_claim_name
                .clone()
                .map_or(Reference::NotNeeded, Reference::Generated),
            None => Reference::Pending,
        }
    }

    pub fn name(&self) -> Option<&str> {
        match self {
            Reference::Named(name) | Reference::Generated(name) => Some(name),
            Reference::Pending | Reference::NotNeeded => None,
        }
    }

    /// Checks that a generated claim was generated for this pod. The error is upstream's text.
    pub fn check_owner(
        &self,
        claim: &ResourceClaim,
        pod_name: &str,
        pod_uid: &str,
    ) -> Result<(), String> {
        let Reference::Generated(name) = self else {
            return Ok(());
        };
        let mut owners = claim.metadata.owner_references.iter().flatten();
        if owners.any(|owner| owner.controller == Some(true) && owner.uid == pod_uid) {
            return Ok(());
        }
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        Err(format!(
            "ResourceClaim {namespace}/{name} was not created for Pod {namespace}/{pod_name} (Pod is not owner)"
        ))
    }
}

/// The claim's `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim
        .status
        .as_ref()
        .and_then(|status| status.reserved_for.as_deref())
        .unwrap_or_default()
}

pub fn is_reserved_for(claim: &ResourceClaim, pod_uid: &str) -> bool {
    consumers(claim)
        .iter()
        .any(|consumer| consumer.uid == pod_uid)
}
