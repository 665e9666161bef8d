//! How many pods an application is to have: what its controllers are asked for, by whatever kind
//! they are.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_client::informer::Informer;

use crate::framework::{Context, Shared};
use crate::objects::{Pod, meta};
use crate::workloads::scales::{self, Scales, Target};

/// Why the size is not known.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Scale(#[from] scales::Error),
    #[error("found no controllers for pod {0:?}")]
    NoController(String),
}

/// The wanted size of what some pods belong to.
pub struct Size {
    pub pods: usize,
    /// Some pod has no controller, and so is not in the sum.
    pub has_unmanaged: bool,
}

pub struct Sizes {
    deployments: Informer<Deployment>,
    replica_sets: Informer<ReplicaSet>,
    stateful_sets: Informer<StatefulSet>,
    controllers: Informer<ReplicationController>,
    others: Scales,
}

type Scale = (String, i32);

impl Sizes {
    pub fn new(context: &Context) -> Self {
        Self {
            deployments: context.informer(),
            replica_sets: context.informer(),
            stateful_sets: context.informer(),
            controllers: context.informer(),
            others: Scales::new(&context.client),
        }
    }

    pub async fn synced(&self) {
        self.deployments.synced().await;
        self.replica_sets.synced().await;
        self.stateful_sets.synced().await;
        self.controllers.synced().await;
    }

    /// The sum over the controllers of these pods.
    pub async fn of(&self, pods: &[Arc<Pod>]) -> Result<Size, Error> {
        // Scales are keyed by the UID of the controller that a pod names. A Deployment's
        // ReplicaSets have the same scale.
        let mut seen: HashMap<&str, Scale> = HashMap::new();
        let mut has_unmanaged = false;
        for pod in pods {
            let Some(owner) = meta::controller_of(&pod.metadata) else {
                has_unmanaged = true;
                continue;
            };
            if !seen.contains_key(owner.uid.as_str()) {
                let scale = self.scale(meta::namespace(&pod.metadata), owner).await?;
                let scale = scale
                    .ok_or_else(|| Error::NoController(meta::name(&pod.metadata).to_owned()))?;
                seen.insert(&owner.uid, scale);
            }
        }
        let scales: HashMap<String, i32> = seen.into_values().collect();
        let pods = scales
            .values()
            .map(|scale| usize::try_from(*scale).unwrap_or(0))
            .sum();
        Ok(Size {
            pods,
            has_unmanaged,
        })
    }

    /// Returns the controller that scales this owner's pods, and its desired number of replicas.
    async fn scale(&self, namespace: &str, owner: &OwnerReference) -> Result<Option<Scale>, Error> {
        let group = owner
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        Ok(match (group, owner.kind.as_str()) {
            ("apps", "ReplicaSet") => {
                let Some(set) = find(&self.replica_sets, namespace, owner) else {
                    return Ok(None);
                };
                let above =
                    meta::controller_of(&set.metadata).filter(|above| above.kind == "Deployment");
                let deployment = above.and_then(|above| find(&self.deployments, namespace, above));
                match deployment {
                    Some(above) => asked(&above.metadata, above.spec.replicas),
                    None => asked(&set.metadata, set.spec.replicas),
                }
            }
            ("apps", "StatefulSet") => find(&self.stateful_sets, namespace, owner)
                .and_then(|set| asked(&set.metadata, set.spec.replicas)),
            ("", "ReplicationController") => {
                find(&self.controllers, namespace, owner).and_then(|controller| {
                    asked(&controller.metadata, controller.spec.as_ref()?.replicas)
                })
            }
            _ => self.scale_of_other(namespace, owner).await?,
        })
    }

    async fn scale_of_other(
        &self,
        namespace: &str,
        owner: &OwnerReference,
    ) -> Result<Option<Scale>, Error> {
        let target = Target {
            api_version: &owner.api_version,
            kind: &owner.kind,
            namespace,
            name: &owner.name,
        };
        match self.others.get(target).await {
            Ok(scale) if scale.uid() == owner.uid => {
                Ok(Some((owner.uid.clone(), scale.spec.replicas)))
            }
            Ok(_) => Ok(None),
            Err(scales::Error::Client(error)) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn find<K: Shared>(
    objects: &Informer<K>,
    namespace: &str,
    reference: &OwnerReference,
) -> Option<Arc<K>> {
    let object = objects.get(namespace, &reference.name)?;
    (meta::uid(object.metadata()) == reference.uid).then_some(object)
}

/// Replicas that nobody named are one.
fn asked(metadata: &ObjectMeta, replicas: Option<i32>) -> Option<Scale> {
    Some((meta::uid(metadata).to_owned(), replicas.unwrap_or(1)))
}
