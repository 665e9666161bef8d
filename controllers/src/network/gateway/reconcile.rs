//! One round: plan, publish what the nodes need, then write status and events.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1 as networking;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{ObjectKey, Resource};
use keelson_host_claims::INGRESS_ERROR;
use keelson_routing::meta::{Kind, Meta};
use keelson_routing::plan::{Forwarding, Objects, Owners, Plan, plan, plan_forwards};
use keelson_routing::published::{NAMESPACE, STATE_SECRET, State, Versions};
use keelson_routing::sources::{self, Sources, Watch, Watched, Watcher, gateway_resource};
use keelson_routing::{CLASS, CONTROLLER};
use parking_lot::Mutex;
use serde_json::json;

use super::acme::Acme;
use super::bodies::Bodies;
use super::class_addresses::Classes;
use super::policies::Used;
use super::problems::{Certificates, Faults, Told};
use super::published::{self, Needed, Present, Wanted};
use super::reservations::Reserved;
use super::secrets::{ConfigMap, Secret};
use super::view::{INGRESS_PORTS, Offer, View};
use super::writes::{self, Change, Write};
use super::{services, status};
use crate::framework::{Context, Error, Reconciler};
use crate::objects::definitions::Definition;

/// The most writes of each sort (published objects, statuses) in one round, so that a new
/// certificate does not wait for the status of thousands of Ingresses.
const MAX_WRITES: usize = 256;
/// The CustomResourceDefinition by which cert-manager is known to be installed.
const CERT_MANAGER: &str = "certificates.cert-manager.io";

pub struct Controller {
    watcher: Watcher,
    events: EventRecorder,
    is_active: Arc<AtomicBool>,
    nodes: Informer<Node>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    definitions: Watch<Definition>,
    published: Watch<core::Secret>,
    memory: tokio::sync::Mutex<Memory>,
}

struct Memory {
    sources: Sources,
    owners: Owners,
    reserved: Reserved,
    /// Resources whose class has been seen to. A class that somebody deletes stays away until the
    /// next leader starts.
    have_class: HashSet<String>,
    /// Ingresses that have our addresses, to be cleared if they move to another class.
    served: HashSet<Box<str>>,
    active: Option<Active>,
    /// Also while nothing is served, when it may have TXT records to remove.
    acme: Acme,
}

/// What is followed while there is something to serve.
struct Active {
    secrets: Bodies<Secret>,
    config_maps: Option<Bodies<ConfigMap>>,
    needed: Arc<Mutex<Needed>>,
    told: Told,
}

impl Controller {
    pub fn new(context: &Context, watcher: Watcher, is_active: Arc<AtomicBool>) -> Controller {
        let (sources, events) = (
            Sources::start(&watcher),
            context.events("gateway-controller"),
        );
        let memory = Memory {
            sources,
            reserved: Reserved::start(&watcher),
            owners: Owners::new(),
            have_class: HashSet::new(),
            served: HashSet::new(),
            active: None,
            acme: Acme::new(&watcher, events.clone()),
        };
        Controller {
            events,
            nodes: context.informer(),
            services: context.informer(),
            slices: context.informer(),
            definitions: watcher.watch(&Definition::resource(), InformerOptions::default()),
            published: watcher.watch(&Resource::of::<core::Secret>(), sources::published()),
            memory: memory.into(),
            is_active,
            watcher,
        }
    }

    fn activate(&self) -> Active {
        let needed = Arc::new(Mutex::new(Needed::default()));
        let shared = needed.clone();
        let secrets = Bodies::start(&self.watcher, Resource::of::<core::Secret>(), move |key| {
            shared.lock().contains(key)
        });
        Active {
            secrets,
            config_maps: None,
            needed,
            told: Told::default(),
        }
    }

    /// Gives the view what is needed. None while a watch has not synced.
    fn follow_needed(&self, active: &mut Active, needed: Needed, view: &mut View) -> Option<()> {
        let mut current = active.needed.lock();
        *current = needed;
        let start = || {
            let shared = active.needed.clone();
            Bodies::start(
                &self.watcher,
                Resource::of::<core::ConfigMap>(),
                move |key| shared.lock().has_config_map(key),
            )
        };
        let has_config_maps = current.config_maps().next().is_some();
        active.config_maps = active
            .config_maps
            .take()
            .filter(|_| has_config_maps)
            .or_else(|| has_config_maps.then(start));
        view.secrets = Some(active.secrets.load(&self.watcher, current.secrets())?);
        if let Some(config_maps) = &mut active.config_maps {
            view.config_maps = Some(config_maps.load(&self.watcher, current.config_maps())?);
        }
        Some(())
    }

    /// None while a watch has not synced; it starts another round when it has.
    fn round(&self, memory: &mut Memory) -> Option<Round> {
        (self.definitions.has_synced() && self.published.has_synced()).then_some(())?;
        let versions: Versions = self
            .definitions
            .store()
            .values()
            .filter_map(|it| it.served_in(keelson_routing::GATEWAY_GROUP))
            .collect();
        memory.sources.follow(&self.watcher, &versions);
        let mut watched = memory.sources.watched()?;
        let objects = &mut watched.objects;
        let nodes = self.nodes.store();
        if !objects.services.is_empty() {
            let listed = nodes
                .values()
                .filter_map(|node| node.status.as_ref()?.addresses.as_ref())
                .flatten();
            objects.node_addresses = listed
                .filter_map(|entry| entry.address.parse().ok())
                .collect();
        }
        let state_secret = self.published.get(NAMESPACE, STATE_SECRET);
        let stored = state_secret
            .as_deref()
            .and_then(published::state)
            .unwrap_or_default();
        let reservations = memory
            .reserved
            .get(state_secret.as_deref(), &self.events)?
            .clone();
        for (host, owner) in &stored.owners {
            memory
                .owners
                .entry(host.as_str().into())
                .or_insert_with(|| owner.as_str().into());
        }
        let objects = &watched.objects;
        let mut plan = plan(objects, &watched.classes, &memory.owners, &reservations);
        let forwarding = plan_forwards(objects, &watched.port_routes, &mut plan);
        let (policies, addressed) = (
            Used::of(&watched.policies, &plan),
            Classes::of(&watched.classes, objects),
        );
        memory.owners = std::mem::take(&mut plan.owners);

        let is_active =
            !plan.table.frontends.is_empty() || !plan.gateways.is_empty() || !addressed.is_empty();
        self.is_active.store(is_active, SeqCst);
        let (mut round, mut wanted, mut faults) =
            (Round::default(), <[Wanted; 3]>::default(), Faults::new());
        let has_cloud = self
            .nodes
            .store()
            .values()
            .any(|node| keelson_client::cloud::has_provider(node));
        let mut view = View {
            has_cloud,
            offers: Vec::new(),
            services: self.services.store(),
            secrets: None,
            config_maps: None,
        };
        if is_active {
            let active = memory.active.get_or_insert_with(|| self.activate());
            self.follow_needed(active, Needed::of(&plan, &policies), &mut view)?;
            view.offers = self
                .nodes
                .store()
                .values()
                .filter_map(|node| Offer::of(node))
                .collect();
            let acme = memory.acme.sync(&plan, &view, &stored);
            round.again = acme.again;
            let versions = if plan.gateways.is_empty() {
                Versions::new()
            } else {
                versions.clone()
            };
            let state = State {
                versions,
                owners: published::owners(&plan),
                challenges: memory.acme.challenges(),
            };
            let own = Vec::from_iter(services::of_gateways(&plan).chain(addressed.wanted()));
            let [services, slices] = services::wanted(&own, &view);
            wanted = [
                published::secrets(&active.needed.lock(), &view, &state, &reservations),
                services,
                slices,
            ];
            let has_cert_manager = self.definitions.get("", CERT_MANAGER).is_some();
            let certificates = Certificates {
                of_acme: &acme.problems,
                has_cert_manager,
            };
            faults = active.told.update(
                (&plan, &forwarding, &addressed),
                &view,
                &certificates,
                &self.events,
            );
        } else {
            memory.active = None;
            round.again = memory.acme.sync(&plan, &view, &stored).again;
        }
        let (secrets, slices) = (self.published.store(), self.slices.store());
        let present = Present::all(
            secrets.values(),
            view.services.namespace(NAMESPACE),
            slices.namespace(NAMESPACE),
        );
        round.published = present
            .into_iter()
            .zip(wanted)
            .flat_map(|(there, wanted)| published::writes(there, wanted))
            .collect();
        round
            .published
            .extend(classes(objects, &versions, &mut memory.have_class));
        round.status = gateway_status(&watched, (&plan, &forwarding, &policies), &view, &versions);
        round.status.extend(self.ingress_status(
            objects,
            (&plan, &addressed),
            &view,
            &faults,
            &mut memory.served,
        ));
        Some(round)
    }

    fn ingress_status(
        &self,
        objects: &Objects,
        (plan, classes): (&Plan, &Classes<'_>),
        view: &View,
        faults: &Faults,
        served: &mut HashSet<Box<str>>,
    ) -> Vec<Write> {
        let mut writes = Vec::new();
        let addresses: Vec<String> = view
            .addresses(&INGRESS_PORTS)
            .iter()
            .map(ToString::to_string)
            .collect();
        let before = std::mem::replace(
            served,
            plan.ingresses
                .iter()
                .map(|ingress| ingress.meta.uid.clone())
                .collect(),
        );
        for ingress in &objects.ingresses {
            let is_ours = served.contains(&ingress.meta.uid);
            let of_class = classes.addresses(ingress);
            let wanted = if is_ours {
                &of_class.as_ref().unwrap_or(&addresses)[..]
            } else {
                &[]
            };
            let fault = faults.get(&ingress.meta.uid).copied();
            if is_ours
                && fault.is_none()
                && !before.contains(&ingress.meta.uid)
                && ingress.addresses.is_empty()
            {
                self.events.normal(
                    &ingress.meta.reference(Kind::Ingress),
                    "Sync",
                    "Served by the built-in gateway",
                );
            }
            // An Ingress has no conditions, and events expire.
            let fault = fault.filter(|_| !wanted.is_empty());
            let is_current = ingress.addresses == wanted && ingress.reported.as_deref() == fault;
            if (is_ours || before.contains(&ingress.meta.uid)) && !is_current {
                let port = |port, reason| json!({ "port": port, "protocol": "TCP", "error": format!("{INGRESS_ERROR}{reason}") });
                let entry = |address: &String| {
                    let field = if address.parse::<IpAddr>().is_ok() {
                        "ip"
                    } else {
                        "hostname"
                    };
                    match fault {
                        Some(reason) => {
                            json!({ field: address, "ports": [port(80, reason), port(443, reason)] })
                        }
                        None => json!({ field: address }),
                    }
                };
                let entries: Vec<_> = wanted.iter().map(entry).collect();
                let status = json!({ "loadBalancer": { "ingress": entries } });
                writes.push(Write::status(
                    Resource::of::<networking::Ingress>(),
                    &ingress.meta,
                    status,
                ));
            }
        }
        writes
    }
}

#[derive(Default)]
struct Round {
    published: Vec<Write>,
    status: Vec<Write>,
    again: Option<Duration>,
}

/// A new cluster has its default IngressClass from the API server. The one made here, for an
/// upgraded cluster, is no default.
fn classes(objects: &Objects, versions: &Versions, have_class: &mut HashSet<String>) -> Vec<Write> {
    let of_ingresses = (
        Resource::of::<networking::IngressClass>(),
        "controller",
        objects.ingress_classes.iter().any(|it| it.is_ours),
    );
    let of_gateways =
        gateway_resource(versions, "gatewayclasses").filter(|_| versions.contains_key("gateways"));
    let of_gateways = of_gateways.map(|it| {
        (
            it,
            "controllerName",
            objects.gateway_classes.iter().any(|it| it.is_ours),
        )
    });
    have_class.retain(|name| name == "ingressclasses" || of_gateways.is_some());
    let mut writes = Vec::new();
    for (resource, field, exists) in [of_ingresses].into_iter().chain(of_gateways) {
        if exists {
            have_class.insert(resource.resource);
        } else if !have_class.contains(&resource.resource) {
            let kind = if field == "controller" {
                "IngressClass"
            } else {
                "GatewayClass"
            };
            let version = format!("{}/{}", resource.group, resource.version);
            let class = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": CLASS }, "spec": { field: CONTROLLER } });
            writes.push(Write {
                resource,
                key: ObjectKey::cluster(CLASS),
                change: Change::Create(class),
            });
        }
    }
    writes
}

fn gateway_status(
    Watched {
        objects,
        port_routes,
        ..
    }: &Watched,
    (plan, forwarding, policies): (&Plan, &Forwarding, &Used),
    view: &View,
    versions: &Versions,
) -> Vec<Write> {
    let write = |name, meta: &Meta, status: Option<_>| {
        Some(Write::status(
            gateway_resource(versions, name)?,
            meta,
            status?,
        ))
    };
    let ours = objects.gateway_classes.iter().filter(|class| class.is_ours);
    let classes =
        ours.filter_map(|class| write("gatewayclasses", &class.meta, status::class(class)));
    let mut sets: HashMap<&ObjectKey, usize> = HashMap::new();
    for (report, parent) in plan
        .gateways
        .iter()
        .filter_map(|it| Some((it, it.gateway.parent.as_ref()?)))
    {
        *sets.entry(parent).or_default() +=
            usize::from(status::problem_of_set(report, view).is_none());
    }
    let gateways = plan.gateways.iter().filter_map(|report| {
        let meta = &report.gateway.meta;
        let sets = versions
            .contains_key("listenersets")
            .then(|| sets.get(&meta.key).copied().unwrap_or(0));
        match report.gateway.parent {
            Some(_) => write("listenersets", meta, status::listener_set(report, view)),
            None => write("gateways", meta, status::gateway(report, sets, view)),
        }
    });
    let reports: HashMap<_, _> = plan
        .routes
        .iter()
        .map(|report| (&report.route.origin, report))
        .collect();
    let routes = objects.routes.iter().filter_map(|route| {
        let report = reports.get(&route.origin).copied();
        write(
            route.origin.kind.resource(),
            &route.meta,
            status::route(route, report, view),
        )
    });
    let reports: HashMap<_, _> = forwarding
        .routes
        .iter()
        .map(|report| (&report.route.meta.uid, report))
        .collect();
    let port_routes = port_routes.iter().filter_map(|route| {
        let report = reports.get(&route.meta.uid).copied();
        write(
            route.transport.resource(),
            &route.meta,
            status::port_route(route, report, view),
        )
    });
    let policies = policies
        .status(view)
        .filter_map(|(policy, status)| write("backendtlspolicies", &policy.meta, Some(status)));
    classes
        .chain(gateways)
        .chain(routes)
        .chain(port_routes)
        .chain(policies)
        .take(MAX_WRITES + 1)
        .collect()
}

impl Reconciler for Controller {
    type Key = ObjectKey;

    async fn reconcile(&self, _: &ObjectKey) -> Result<Option<Duration>, Error> {
        let mut memory = self.memory.lock().await;
        // Routing does not depend on it, so its error comes last.
        let (loaded, started) = (memory.acme.load().await, Instant::now());
        let Some(Round {
            mut published,
            mut status,
            again,
        }) = self.round(&mut memory)
        else {
            return Ok(None);
        };
        let (planning, has_more) = (
            started.elapsed(),
            published.len().max(status.len()) > MAX_WRITES,
        );
        published.truncate(MAX_WRITES);
        status.truncate(MAX_WRITES);
        let first = writes::send(&self.watcher.client, published).await;
        first
            .and(writes::send(&self.watcher.client, status).await)
            .and(loaded)?;
        // However fast objects change, planning takes at most a fifth of a CPU.
        tokio::time::sleep(planning * 4).await;
        Ok(if has_more {
            Some(Duration::ZERO)
        } else {
            again
        })
    }
}
