//! One round for one Service: write its addresses and its condition if they are not what they
//! should be.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::core::v1::{ConfigMap, LoadBalancerIngress, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::address_pools::{self, Pools};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, Patch, cloud, reference};
use keelson_host_claims::service::CONFLICT;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::others::{self, Other};
use super::rivals::{Rivals, Taken};
use super::{plan, pools, requests};
use crate::framework::{Context, Error, FIELD_MANAGER, Reconciler};
use crate::network::slices::SERVICE;
use crate::objects::meta;

pub struct Balancers {
    client: Client,
    is_enabled: bool,
    services: Informer<Service>,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    pool_config: Informer<ConfigMap>,
    metallb: Informer<ValidatingWebhookConfiguration>,
    events: EventRecorder,
    /// What is known of each Service, by its UID.
    known: Mutex<HashMap<String, Known>>,
    /// A change queues all Services, and their rounds share the decisions.
    decided: Mutex<Option<(Inputs, Arc<Decisions>)>>,
}

#[derive(Default)]
struct Known {
    /// The addresses that another load balancer has written, and its field manager.
    foreign: Option<(Vec<LoadBalancerIngress>, String)>,
    /// The messages of the events that it has got, for as long as they hold.
    told: Vec<String>,
}

/// What the decisions follow from.
#[derive(PartialEq)]
struct Inputs {
    changes_of_services: u64,
    changes_of_nodes: u64,
    api_address: Option<IpAddr>,
    pools: Pools,
}

struct Decisions {
    assignments: pools::Assignments,
    rivals: Rivals,
    node_addresses: HashSet<IpAddr>,
    /// A node has a cloud provider.
    has_cloud: bool,
}

fn is_ours(service: &Service, pools: &Pools, has_cloud: bool) -> bool {
    plan::is_served(service) && !(has_cloud && plan::is_for_cloud(service, !pools.is_empty()))
}

/// The message of the Service's condition, if it has that.
pub fn conflict_of(service: &Service) -> Option<&str> {
    let all = service.status.as_ref()?.conditions.as_ref()?;
    all.iter()
        .find(|condition| condition.type_ == CONFLICT)
        .map(|condition| condition.message.as_str())
}

/// Returns the Service's conditions, with the conflict condition set or removed. The conditions of
/// other controllers stay as they are.
fn conditions(service: &Service, conflict: Option<String>) -> Value {
    let all = service
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let others = all
        .filter(|condition| condition.type_ != CONFLICT)
        .map(|condition| json!(condition));
    let own = conflict.map(|message| {
        json!({ "type": CONFLICT, "status": "True", "reason": "ClaimedEarlier", "message": message,
            "lastTransitionTime": keelson_objects::time::now_seconds() })
    });
    others.chain(own).collect()
}

impl Balancers {
    pub fn new(
        context: &Context,
        is_enabled: bool,
        pool_config: Informer<ConfigMap>,
        metallb: Informer<ValidatingWebhookConfiguration>,
    ) -> Self {
        Self {
            client: context.client.clone(),
            services: context.informer(),
            nodes: context.informer(),
            slices: context.informer(),
            is_enabled,
            pool_config,
            metallb,
            known: Mutex::default(),
            events: context.events("service-controller"),
            decided: Mutex::default(),
        }
    }

    fn decisions(&self, pools: &Pools) -> Arc<Decisions> {
        let mut decided = self.decided.lock();
        let (services, nodes) = (self.services.store(), self.nodes.store());
        let api_address = self
            .slices
            .get("default", "kubernetes")
            .and_then(|slice| address_pools::api_address(&slice));
        let inputs = Inputs {
            changes_of_services: services.changes(),
            changes_of_nodes: nodes.changes(),
            api_address,
            pools: pools.clone(),
        };
        decided.take_if(|(known, _)| *known != inputs);
        let (_, decisions) = decided.get_or_insert_with(|| {
            let of_nodes = nodes
                .values()
                .filter_map(|node| node.status.as_ref()?.addresses.as_ref())
                .flatten();
            let of_nodes: HashSet<IpAddr> = of_nodes
                .filter_map(|one| one.address.parse().ok())
                .collect();
            let reserved: BTreeSet<IpAddr> = of_nodes.iter().copied().chain(api_address).collect();
            let all = || services.values().map(Arc::as_ref);
            let has_cloud = nodes.values().any(|node| cloud::has_provider(node));
            let pooled = all().filter(|one| {
                !pools.is_empty() && is_ours(one, pools, has_cloud) && plan::is_for_pools(one)
            });
            let assignments = pools::assign(pools, &reserved, pooled);
            let of_gateway = nodes
                .values()
                .flat_map(|node| plan::gateway_sockets(node))
                .collect();
            let rivals =
                Rivals::of(all(), pools, has_cloud, of_nodes.clone()).beside_gateway(of_gateway);
            let present: HashSet<&str> = all().map(|one| meta::uid(&one.metadata)).collect();
            self.known
                .lock()
                .retain(|uid, _| present.contains(uid.as_str()));
            (
                inputs,
                Arc::new(Decisions {
                    assignments,
                    rivals,
                    node_addresses: of_nodes,
                    has_cloud,
                }),
            )
        });
        decisions.clone()
    }

    /// Returns why a Service that would be ours is left to another load balancer.
    async fn other(
        &self,
        service: &Service,
        pools: &Pools,
        decisions: &Decisions,
    ) -> Result<Option<Other>, Error> {
        let (entries, has_no_class) = (others::entries(service), plan::is_for_pools(service));
        let could_be_ours = |entry: &LoadBalancerIngress| {
            let address = entry.ip.as_ref().and_then(|text| text.parse().ok());
            address.is_some_and(|it| {
                decisions.node_addresses.contains(&it) || pools.contains(None, it)
            })
        };
        // Ours may be that of a node or a pool that is gone, so only the managed fields tell. While
        // the built-in load balancer is off, another may use the addresses of nodes and pools too.
        let may_be_foreign =
            !entries.is_empty() && (!self.is_enabled || !entries.iter().any(could_be_ours));
        if has_no_class
            && may_be_foreign
            && let Some(manager) = self.manager(service).await?
        {
            return Ok(Some(Other::Manager(manager)));
        }
        let is_for_metallb = has_no_class
            && entries.is_empty()
            && pools.is_empty()
            && !self.metallb.store().is_empty();
        Ok(if self.is_enabled {
            is_for_metallb.then_some(Other::MetalLb)
        } else {
            Some(Other::Disabled)
        })
    }

    /// Lets a deleted Service go that has k3s's finalizer from an export. A cloud or another load
    /// balancer removes that itself.
    async fn release(&self, key: &ObjectKey, service: &Service) -> Result<(), Error> {
        let (Some(finalizers), Ok(pools)) = (
            plan::without_cloud_finalizer(service),
            Pools::of(&self.pool_config),
        ) else {
            return Ok(());
        };
        let decisions = self.decisions(&pools);
        if plan::is_served(service)
            && !decisions.has_cloud
            && self.other(service, &pools, &decisions).await?.is_none()
        {
            let metadata = json!({ "resourceVersion": service.metadata.resource_version, "finalizers": finalizers });
            let api = self.client.namespaced::<Service>(&key.namespace);
            api.patch(&key.name, &Patch::Merge(json!({ "metadata": metadata })))
                .await?;
        }
        Ok(())
    }

    /// Returns the field manager that has written the Service's addresses, unless it is this
    /// controller.
    async fn manager(&self, service: &Service) -> Result<Option<String>, Error> {
        let (metadata, uid) = (&service.metadata, meta::uid(&service.metadata));
        let known = self
            .known
            .lock()
            .get(uid)
            .and_then(|known| known.foreign.clone());
        if let Some((_, manager)) = known.filter(|(entries, _)| entries == others::entries(service))
        {
            return Ok(Some(manager));
        }
        let live = self
            .client
            .namespaced::<Service>(meta::namespace(metadata))
            .get(meta::name(metadata))
            .await?;
        let manager = others::other_manager(&live, FIELD_MANAGER).map(str::to_owned);
        let foreign = manager
            .clone()
            .map(|manager| (others::entries(&live).to_vec(), manager));
        self.known.lock().entry(uid.to_owned()).or_default().foreign = foreign;
        Ok(manager)
    }

    /// Returns those of the messages that the Service has not got yet.
    fn untold(&self, service: &Service, messages: Vec<String>) -> Vec<String> {
        let mut known = self.known.lock();
        let told = &mut known
            .entry(meta::uid(&service.metadata).to_owned())
            .or_default()
            .told;
        let before = std::mem::replace(told, messages.clone());
        messages
            .into_iter()
            .filter(|message| !before.contains(message))
            .collect()
    }

    /// The addresses that the nodes offer it.
    fn node_addresses(&self, key: &ObjectKey, service: &Service) -> Result<Vec<IpAddr>, String> {
        let with_pods = if plan::is_local(service) {
            self.nodes_with_pods(key)
        } else {
            HashSet::new()
        };
        let nodes = self.nodes.store();
        let planned = plan::plan(service, nodes.values().map(Arc::as_ref), |node| {
            with_pods.contains(node)
        });
        Ok(planned
            .map_err(|rejection| rejection.to_string())?
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect())
    }

    /// The addresses that it is to have, and the first of its claims that another Service has.
    fn plan(
        &self,
        key: &ObjectKey,
        service: &Service,
        pools: &Pools,
        decisions: &Decisions,
    ) -> (Result<Vec<IpAddr>, String>, Option<Taken>) {
        let Decisions {
            assignments,
            rivals,
            has_cloud,
            ..
        } = decisions;
        if !is_ours(service, pools, *has_cloud) {
            return (Ok(Vec::new()), rivals.any(key, &[]));
        }
        if !pools.is_empty() && plan::is_for_pools(service) {
            let assigned = assignments.get(key).cloned().unwrap_or(Ok(Vec::new()));
            return (
                assigned.map_err(|rejection| rejection.to_string()),
                rivals.any(key, &[]),
            );
        }
        let offered = self.node_addresses(key, service);
        let conflict = rivals.any(key, offered.as_deref().unwrap_or_default());
        let addresses = offered.and_then(|mut addresses| {
            let Some(conflict) = &conflict else {
                return Ok(addresses);
            };
            // A port that another Service has at one node does not cost this one its other ports
            // there, or the other nodes.
            addresses.retain(|address| {
                rivals.on_nodes(key).is_none() && !rivals.has_nothing_at(key, *address)
            });
            if addresses.is_empty() {
                Err(conflict.to_string())
            } else {
                Ok(addresses)
            }
        });
        (addresses, conflict)
    }

    /// The nodes that have ready pods of the Service.
    fn nodes_with_pods(&self, key: &ObjectKey) -> HashSet<String> {
        let slices = self.slices.by_index(SERVICE, &key.to_string());
        let endpoints = slices
            .iter()
            .flat_map(|slice| slice.endpoints.iter().flatten());
        let is_ready = |conditions: &Option<_>| {
            conditions
                .as_ref()
                .and_then(|one: &k8s_openapi::api::discovery::v1::EndpointConditions| one.ready)
                != Some(false)
        };
        endpoints
            .filter(|one| is_ready(&one.conditions))
            .filter_map(|one| one.node_name.clone())
            .collect()
    }
}

impl Reconciler for Balancers {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(service) = self.services.get_key(key) else {
            return Ok(None);
        };
        if service.metadata.deletion_timestamp.is_some() {
            return self.release(key, &service).await.map(|()| None);
        }
        let (about, is_served) = (reference(service.as_ref()), plan::is_served(&service));
        let fail = |why: &str| {
            if is_served {
                self.events.warning(
                    &about,
                    "SyncLoadBalancerFailed",
                    format!("Error syncing load balancer: {why}"),
                );
            }
        };
        let pools = match Pools::of(&self.pool_config) {
            Ok(pools) => pools,
            // A typing mistake takes no address away.
            Err(invalid) => {
                fail(&format!(
                    "the ConfigMap kube-system/load-balancer-pools is invalid: {invalid}"
                ));
                return Ok(None);
            }
        };
        let (decisions, has_pools) = (self.decisions(&pools), !pools.is_empty());
        let is_ours = is_ours(&service, &pools, decisions.has_cloud);
        let other = if is_ours {
            self.other(&service, &pools, &decisions).await?
        } else {
            None
        };
        let (planned, conflict) = match other {
            Some(_) => (Ok(Vec::new()), decisions.rivals.at_addresses(key, &[])),
            None => self.plan(key, &service, &pools, &decisions),
        };
        let conflict = conflict.or_else(|| decisions.rivals.at_gateway(key));
        let has_failed = planned.is_err();
        let planned = planned
            .inspect_err(|rejection| fail(rejection))
            .unwrap_or_default();
        let wanted: Vec<String> = planned.iter().map(ToString::to_string).collect();
        let (present, conflict) = (
            plan::present(&service),
            conflict.map(|taken| taken.to_string()),
        );
        if let Some(other) = &other {
            for message in self.untold(&service, vec![other.message()]) {
                self.events
                    .normal(&about, "LeftToOtherLoadBalancer", message);
            }
        } else if !wanted.is_empty() {
            let is_pooled = has_pools && plan::is_for_pools(&service);
            for message in self.untold(
                &service,
                requests::ignored(&service, is_pooled, &wanted).collect(),
            ) {
                self.events
                    .warning(&about, "UnsupportedAnnotation", message);
            }
        }
        // A load balancer that is switched off takes back the addresses that it has given.
        let moves = is_ours && !matches!(other, Some(Other::Manager(_))) && wanted != present;
        let mut status = Map::new();
        if moves {
            status.insert(
                "loadBalancer".to_owned(),
                json!({ "ingress": plan::ingress(&wanted) }),
            );
        }
        if conflict.as_deref() != conflict_of(&service) {
            status.insert("conditions".to_owned(), conditions(&service, conflict));
        }
        if status.is_empty() {
            return Ok(None);
        }
        let patch = json!({ "metadata": { "resourceVersion": service.metadata.resource_version }, "status": status });
        let api = self.client.namespaced::<Service>(&key.namespace);
        api.patch_status(&key.name, &Patch::Merge(patch)).await?;
        match (present.is_empty(), wanted.is_empty()) {
            _ if !moves || has_failed || other.is_some() => {}
            (true, _) => self
                .events
                .normal(&about, "EnsuredLoadBalancer", "Ensured load balancer"),
            (false, false) => {
                self.events.normal(
                    &about,
                    "UpdatedLoadBalancer",
                    "Updated load balancer with new hosts",
                );
            }
            (false, true) => {
                let message = "There are no available nodes for LoadBalancer";
                self.events
                    .warning(&about, "UnAvailableLoadBalancer", message);
            }
        }
        Ok(None)
    }
}
