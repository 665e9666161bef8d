//! The claim that a command names, its volume, and the pods that the command would evict.

use clap::Args;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use keelson_client::storage::{claim_of, volume_name};
use keelson_client::{Client, ListOptions, ObjectKey, annotation};
use keelson_machine::requests::retried;
use keelson_terminal::{Error, Result};

use super::moves::bound_claim;

/// The field selector for pods that have not ended.
pub const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";

#[derive(Args)]
pub struct ClaimName {
    /// The PersistentVolumeClaim
    #[arg(value_name = "[NAMESPACE/]CLAIM")]
    claim: String,
    /// The claim's namespace, if its name has none
    #[arg(short, long, default_value = "default")]
    namespace: String,
}

impl ClaimName {
    pub fn key(&self) -> ObjectKey {
        parse_key(&self.claim, &self.namespace)
    }
}

/// Reads `[NAMESPACE/]NAME`.
pub fn parse_key(typed: &str, default_namespace: &str) -> ObjectKey {
    let (namespace, name) = typed.split_once('/').unwrap_or((default_namespace, typed));
    ObjectKey::new(namespace, name)
}

/// A claim and the volume that is bound to it.
pub struct Bound {
    pub key: ObjectKey,
    pub claim: PersistentVolumeClaim,
    pub volume: PersistentVolume,
}

impl Bound {
    pub async fn read(client: &Client, key: &ObjectKey) -> Result<Bound> {
        let (claims, volumes) = (
            client.namespaced::<PersistentVolumeClaim>(&key.namespace),
            client.all::<PersistentVolume>(),
        );
        let Some(claim) = retried("read the claim", async || claims.find(&key.name).await).await?
        else {
            return Err(Error::new(format!("the claim {key} was not found"))
                .hint("`keelson volumes` lists the claims"));
        };
        let unbound = || Error::new(format!("the claim {key} has no volume yet"));
        let name = volume_name(&claim).ok_or_else(unbound)?;
        let volume = retried("read the volume", async || volumes.find(name).await).await?;
        let volume = volume.ok_or_else(|| {
            Error::new(format!(
                "the volume {name} of the claim {key} was not found"
            ))
        })?;
        let is_bound = bound_claim(&volume).is_some()
            && claim_of(&volume).is_some_and(|owner| owner.uid == claim.metadata.uid);
        if is_bound {
            Ok(Bound {
                key: key.clone(),
                claim,
                volume,
            })
        } else {
            Err(unbound())
        }
    }

    pub fn claim_annotation(&self, key: &str) -> Option<&str> {
        annotation(&self.claim.metadata, key)
    }
}

pub async fn unfinished_pods(client: &Client, namespace: &str) -> Result<Vec<Pod>> {
    let unfinished = ListOptions::fields(UNFINISHED);
    let pods = client.namespaced::<Pod>(namespace);
    Ok(
        retried("list the pods", async || pods.list(&unfinished).await)
            .await?
            .items,
    )
}

pub fn is_scheduled(pod: &Pod) -> bool {
    pod.spec
        .as_ref()
        .is_some_and(|spec| spec.node_name.is_some())
}

/// Fails if the pod runs, and would not come back after an eviction.
pub fn require_replaceable(pod: &Pod) -> Result<()> {
    let has_controller = pod
        .metadata
        .owner_references
        .iter()
        .flatten()
        .any(|owner| owner.controller == Some(true));
    if has_controller || pod.metadata.deletion_timestamp.is_some() || !is_scheduled(pod) {
        return Ok(());
    }
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    Err(Error::new(format!(
        "nothing was changed, because no controller would replace pod {name}"
    ))
    .hint("delete it first, or give it up with --force"))
}
