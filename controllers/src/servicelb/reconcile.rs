//! One round for one Service of type LoadBalancer: write its addresses if they are not what they should be.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::address_pools::{self, Pools};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, Patch, reference};
use parking_lot::Mutex;
use serde_json::json;

use super::{plan, pools};
use crate::context::Context;
use crate::informers::SERVICE;
use crate::workers::{Error, Reconciler};

pub struct Balancers {
    client: Client,
    services: Informer<Service>,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    pool_config: Informer<ConfigMap>,
    events: EventRecorder,
    /// A change queues all Services, and their rounds share one assignment.
    assigned: Mutex<Option<(Inputs, pools::Assignments)>>,
}

/// What an assignment follows from.
#[derive(PartialEq)]
struct Inputs {
    changes_of_services: u64,
    changes_of_nodes: u64,
    api_address: Option<IpAddr>,
    pools: Pools,
}

fn is_here(service: &Service) -> bool {
    plan::is_served(service) && service.metadata.deletion_timestamp.is_none()
}

impl Balancers {
    pub fn new(context: &Context, pool_config: Informer<ConfigMap>) -> Self {
        Self {
            client: context.client.clone(),
            services: context.informer(),
            nodes: context.informer(),
            slices: context.informer(),
            pool_config,
            events: context.events("service-controller"),
            assigned: Mutex::default(),
        }
    }

    fn node_addresses(&self, key: &ObjectKey, service: &Service, pools: &Pools) -> Result<Vec<String>, String> {
        let (services, nodes) = (self.services.store(), self.nodes.store());
        let is_on_nodes = |other: &Service| is_here(other) && (pools.is_empty() || !plan::is_for_pools(other));
        let others = services.iter().filter(|(other, service)| *other != key && is_on_nodes(service));
        let with_pods = if plan::is_local(service) { self.nodes_with_pods(key) } else { HashSet::new() };
        let others = others.map(|(_, other)| other.as_ref());
        let planned = plan::plan(service, others, nodes.values().map(Arc::as_ref), |node| with_pods.contains(node));
        planned.map_err(|refusal| refusal.to_string())
    }

    fn pool_addresses(&self, key: &ObjectKey, pools: &Pools) -> Result<Vec<String>, String> {
        let mut assigned = self.assigned.lock();
        let (services, nodes) = (self.services.store(), self.nodes.store());
        let api_address = self.slices.get("default", "kubernetes").and_then(|slice| address_pools::api_address(&slice));
        let inputs = Inputs {
            changes_of_services: services.changes(),
            changes_of_nodes: nodes.changes(),
            api_address,
            pools: pools.clone(),
        };
        assigned.take_if(|(known, _)| *known != inputs);
        let (_, assignments) = assigned.get_or_insert_with(|| {
            let of_nodes = nodes.values().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
            let reserved: BTreeSet<IpAddr> =
                of_nodes.filter_map(|one| one.address.parse().ok()).chain(api_address).collect();
            let all = services.values().map(Arc::as_ref).filter(|one| is_here(one) && plan::is_for_pools(one));
            (inputs, pools::assign(pools, &reserved, all))
        });
        match assignments.get(key) {
            Some(Ok(addresses)) => Ok(addresses.iter().map(ToString::to_string).collect()),
            Some(Err(refusal)) => Err(refusal.to_string()),
            None => Ok(Vec::new()),
        }
    }

    /// The nodes that have ready pods of the Service.
    fn nodes_with_pods(&self, key: &ObjectKey) -> HashSet<String> {
        let slices = self.slices.by_index(SERVICE, &key.to_string());
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let is_ready = |conditions: &Option<_>| {
            conditions.as_ref().and_then(|one: &k8s_openapi::api::discovery::v1::EndpointConditions| one.ready)
                != Some(false)
        };
        endpoints.filter(|one| is_ready(&one.conditions)).filter_map(|one| one.node_name.clone()).collect()
    }
}

impl Reconciler for Balancers {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(service) = self.services.get_key(key).filter(|service| is_here(service)) else {
            return Ok(None);
        };
        let about = reference(service.as_ref());
        let fail = |why: &str| {
            self.events.warning(&about, "SyncLoadBalancerFailed", format!("Error syncing load balancer: {why}"));
        };
        let planned = match Pools::of(&self.pool_config) {
            Ok(pools) if !pools.is_empty() && plan::is_for_pools(&service) => self.pool_addresses(key, &pools),
            Ok(pools) => self.node_addresses(key, &service, &pools),
            // A typing mistake takes no address away.
            Err(invalid) => {
                fail(&format!("the ConfigMap kube-system/load-balancer-pools is invalid: {invalid}"));
                return Ok(None);
            }
        };
        let planned = planned.inspect_err(|refusal| fail(refusal));
        let (wanted, present) = (planned.unwrap_or_default(), plan::present(&service));
        if wanted == present {
            return Ok(None);
        }
        let patch = json!({
            "metadata": {"resourceVersion": service.metadata.resource_version},
            "status": {"loadBalancer": {"ingress": plan::ingress(&wanted)}},
        });
        let api = self.client.namespaced::<Service>(&key.namespace);
        api.patch_status(&key.name, &Patch::Merge(patch)).await?;
        match (present.is_empty(), wanted.is_empty()) {
            (true, _) => self.events.normal(&about, "EnsuredLoadBalancer", "Ensured load balancer"),
            (false, false) => {
                self.events.normal(&about, "UpdatedLoadBalancer", "Updated load balancer with new hosts");
            }
            (false, true) => {
                let message = "There are no available nodes for LoadBalancer";
                self.events.warning(&about, "UnAvailableLoadBalancer", message);
            }
        }
        Ok(None)
    }
}
