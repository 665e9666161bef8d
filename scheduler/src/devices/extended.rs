//! Extended resources that a DeviceClass provides (KEP-5004). On a node where no device plugin
//! offers such a resource, the pod gets it through a ResourceClaim that the scheduler creates. The
//! names of requests are upstream's.

use k8s_openapi::api::core::v1::ContainerExtendedResourceRequest as Mapping;
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::cluster::{Container, NodeInfo, PodInfo, amount};

const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// The claim that a pod needs on a node without device plugins. On other nodes it needs a part of
/// it.
pub struct Extended {
    pub claim: ResourceClaim,
    /// Which requests serve which container.
    mappings: Vec<Mapping>,
}

impl Extended {
    /// Returns `None` for a pod that asks for no extended resource.
    pub fn of(pod: &PodInfo) -> Option<Extended> {
        let key = pod.extended_claim()?;
        let (mut requests, mut mappings) = (Vec::new(), Vec::new());
        for (resource, class) in pod.device_classes() {
            for Share {
                name,
                count,
                containers,
            } in shares(pod, resource)
            {
                mappings.extend(containers.into_iter().map(|container| Mapping {
                    container_name: container.name.clone().unwrap_or_default(),
                    request_name: name.clone(),
                    resource_name: resource.clone(),
                }));
                let exactly = ExactDeviceRequest {
                    device_class_name: class.clone(),
                    allocation_mode: Some("ExactCount".to_owned()),
                    count: Some(count),
                    ..ExactDeviceRequest::default()
                };
                requests.push(DeviceRequest {
                    name,
                    exactly: Some(exactly),
                    first_available: None,
                });
            }
        }
        requests.sort_by(|one, other| one.name.cmp(&other.name));
        let owner = OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            name: pod.key.name.to_string(),
            uid: pod.uid().to_owned(),
            controller: Some(true),
            block_owner_deletion: None,
        };
        let metadata = ObjectMeta {
            namespace: Some(key.namespace.to_string()),
            name: Some(key.name.to_string()),
            annotations: Some([(ANNOTATION.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        };
        Some(Extended {
            claim: ResourceClaim {
                metadata,
                spec: Some(spec(requests)),
                status: None,
            },
            mappings,
        })
    }

    pub fn mappings_on(&self, node: &NodeInfo) -> impl Iterator<Item = &Mapping> {
        self.mappings
            .iter()
            .filter(|mapping| node.allocatable.amount(&mapping.resource_name) == 0)
    }

    pub fn needs_on(&self, node: &NodeInfo, request: &str) -> bool {
        self.mappings_on(node)
            .any(|mapping| mapping.request_name == request)
    }

    /// Returns `None` if device plugins provide all that the pod needs on this node.
    pub fn claim_on(&self, node: &NodeInfo) -> Option<ResourceClaim> {
        let all = self
            .claim
            .spec
            .iter()
            .flat_map(|spec| &spec.devices)
            .flat_map(|devices| devices.requests.iter().flatten());
        let needed: Vec<_> = all
            .filter(|request| self.needs_on(node, &request.name))
            .cloned()
            .collect();
        (!needed.is_empty()).then(|| ResourceClaim {
            spec: Some(spec(needed)),
            ..self.claim.clone()
        })
    }
}

fn spec(requests: Vec<DeviceRequest>) -> ResourceClaimSpec {
    ResourceClaimSpec {
        devices: Some(DeviceClaim {
            requests: Some(requests),
            ..DeviceClaim::default()
        }),
    }
}

/// One request, and the containers that use its devices one after another.
struct Share<'a> {
    name: String,
    count: i64,
    containers: Vec<&'a Container>,
}

/// Each sidecar and regular container gets a request of its own. An init container borrows those of
/// the containers that start after it, and all init containers share one more request for what
/// these lack.
fn shares<'a>(pod: &'a PodInfo, resource: &str) -> Vec<Share<'a>> {
    let init = pod.spec().init_containers.as_deref().unwrap_or_default();
    let asking = init
        .iter()
        .chain(&pod.spec().containers)
        .enumerate()
        .filter_map(|(index, container)| {
            let requests = container.resources.as_ref()?.requests.as_ref()?;
            let position = requests.keys().position(|name| name == resource)?;
            let (name, count) = (
                format!("container-{index}-request-{position}"),
                amount(&requests[resource]).value(),
            );
            (count > 0).then(|| {
                (
                    index,
                    Share {
                        name,
                        count,
                        containers: vec![container],
                    },
                )
            })
        });
    let is_lasting = |index: usize| {
        init.get(index)
            .is_none_or(|one| one.restart_policy.as_deref() == Some("Always"))
    };
    let (mut lasting, passing): (Vec<_>, Vec<_>) =
        asking.partition(|(index, _)| is_lasting(*index));
    let mut extra = Share {
        name: String::new(),
        count: 0,
        containers: Vec::new(),
    };
    for (
        index,
        Share {
            name,
            count: mut lacking,
            containers,
        },
    ) in passing
    {
        for (_, later) in lasting.iter_mut().filter(|(other, _)| *other > index) {
            if lacking > 0 {
                lacking -= later.count;
                later.containers.extend(&containers);
            }
        }
        if lacking > 0 {
            extra.containers.extend(containers);
        }
        if lacking > extra.count {
            (extra.name, extra.count) = (name, lacking);
        }
    }
    lasting
        .into_iter()
        .map(|(_, share)| share)
        .chain((extra.count > 0).then_some(extra))
        .collect()
}
