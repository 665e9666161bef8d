//! The pod resources API at `pod-resources/kubelet.sock`: which container has which device.
//! Exporters of GPU metrics and Multus ask.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Container, Pod};
use prost::Message;
use tonic::Status;

use super::given::claimed_by;
use super::messages::{CdiDevice, NumaNode, Topology};
use super::record::Record;
use super::{Devices, Pods};
use crate::cpus::Manager;
use crate::plugins::server::{Handler, decode};
use crate::spec::{self, Role};

pub const FOLDER: &str = "pod-resources";

#[derive(Message)]
struct GetRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
}

/// The response of List, and of Get, where it holds one pod.
#[derive(Message)]
struct PodsResponse {
    #[prost(message, repeated, tag = "1")]
    pods: Vec<PodResources>,
}

#[derive(Message)]
struct AllocatableResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<ContainerDevices>,
    #[prost(int64, repeated, tag = "2")]
    cpu_ids: Vec<i64>,
}

#[derive(Message)]
struct PodResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(message, repeated, tag = "3")]
    containers: Vec<ContainerResources>,
}

#[derive(Message)]
struct ContainerResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    devices: Vec<ContainerDevices>,
    #[prost(int64, repeated, tag = "3")]
    cpu_ids: Vec<i64>,
    #[prost(message, repeated, tag = "5")]
    dynamic_resources: Vec<DynamicResource>,
}

#[derive(Message)]
struct ContainerDevices {
    #[prost(string, tag = "1")]
    resource_name: String,
    #[prost(string, repeated, tag = "2")]
    device_ids: Vec<String>,
    #[prost(message, optional, tag = "3")]
    topology: Option<Topology>,
}

#[derive(Message)]
struct DynamicResource {
    #[prost(string, tag = "2")]
    claim_name: String,
    #[prost(string, tag = "3")]
    claim_namespace: String,
    #[prost(message, repeated, tag = "4")]
    claim_resources: Vec<ClaimResource>,
}

#[derive(Message)]
struct ClaimResource {
    #[prost(message, repeated, tag = "1")]
    cdi_devices: Vec<CdiDevice>,
    #[prost(string, tag = "2")]
    driver_name: String,
    #[prost(string, tag = "3")]
    pool_name: String,
    #[prost(string, tag = "4")]
    device_name: String,
    #[prost(string, optional, tag = "5")]
    share_id: Option<String>,
}

impl Devices {
    pub(super) fn pod_resources_service(
        self: &Arc<Self>,
        pods: Pods,
        cpus: Arc<Manager>,
    ) -> Handler {
        let devices = self.clone();
        Arc::new(move |method, request| {
            Box::pin(std::future::ready(devices.respond(
                &method,
                request,
                pods(),
                &cpus,
            )))
        })
    }

    fn respond(
        &self,
        method: &str,
        request: Bytes,
        mut pods: Vec<Arc<Pod>>,
        cpus: &Manager,
    ) -> Result<Vec<u8>, Status> {
        pods.retain(|pod| !spec::has_ended(pod));
        match method {
            // The messages of v1alpha1 are a part of those of v1.
            "/v1.PodResourcesLister/List" | "/v1alpha1.PodResourcesLister/List" => {}
            "/v1.PodResourcesLister/Get" => {
                let GetRequest { name, namespace } = decode(request)?;
                let pod = pods
                    .into_iter()
                    .find(|pod| spec::name(pod) == name && spec::namespace(pod) == namespace);
                pods = vec![pod.ok_or_else(|| {
                    Status::unknown(format!("pod {name} in namespace {namespace} not found"))
                })?];
            }
            "/v1.PodResourcesLister/GetAllocatableResources" => {
                let inventory = self.inventory.borrow();
                let devices = inventory
                    .supply()
                    .into_keys()
                    .flat_map(|name| listed(&name, &inventory.healthy(&name)));
                let cpu_ids = cpus.assignable().into_iter().map(i64::from).collect();
                return Ok(AllocatableResponse {
                    devices: devices.collect(),
                    cpu_ids,
                }
                .encode_to_vec());
            }
            _ => return Err(Status::unimplemented(format!("unknown method {method}"))),
        }
        Ok(PodsResponse {
            pods: pods.iter().map(|pod| self.of_pod(pod, cpus)).collect(),
        }
        .encode_to_vec())
    }

    fn of_pod(&self, pod: &Pod, cpus: &Manager) -> PodResources {
        let record = self.record(spec::uid(pod)).unwrap_or_default();
        let lasting = spec::all_containers(pod).filter(|(_, role)| *role != Role::Init);
        PodResources {
            name: spec::name(pod).to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            containers: lasting
                .map(|(container, _)| of_container(&record, pod, container, cpus))
                .collect(),
        }
    }
}

fn of_container(
    record: &Record,
    pod: &Pod,
    container: &Container,
    cpus: &Manager,
) -> ContainerResources {
    let dynamic_resources =
        claimed_by(record, pod, container)
            .into_iter()
            .map(|(claim, devices)| {
                let claim_resources = devices.into_iter().map(|(driver, device)| ClaimResource {
                    cdi_devices: device
                        .cdi_devices
                        .iter()
                        .map(|name| CdiDevice { name: name.clone() })
                        .collect(),
                    driver_name: driver.to_owned(),
                    pool_name: device.pool.clone(),
                    device_name: device.device.clone(),
                    share_id: device.share_id.clone(),
                });
                DynamicResource {
                    claim_name: claim.name.clone(),
                    claim_namespace: claim.namespace.clone(),
                    claim_resources: claim_resources.collect(),
                }
            });
    ContainerResources {
        name: container.name.clone(),
        devices: record
            .assignments_of(&container.name)
            .flat_map(|one| listed(&one.resource, &one.devices))
            .collect(),
        cpu_ids: cpus
            .exclusive(spec::uid(pod), &container.name)
            .into_iter()
            .flatten()
            .map(i64::from)
            .collect(),
        dynamic_resources: dynamic_resources.collect(),
    }
}

/// As upstream lists them: one entry for each device and each of its NUMA nodes.
fn listed(resource: &str, devices: &BTreeMap<String, Vec<i64>>) -> Vec<ContainerDevices> {
    let mut listed = Vec::new();
    for (id, numa_nodes) in devices {
        let topologies = numa_nodes.iter().map(|node| {
            Some(Topology {
                nodes: vec![NumaNode { id: *node }],
            })
        });
        for topology in topologies.chain(numa_nodes.is_empty().then_some(None)) {
            listed.push(ContainerDevices {
                resource_name: resource.to_owned(),
                device_ids: vec![id.clone()],
                topology,
            });
        }
    }
    listed
}
