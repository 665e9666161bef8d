//! One round: plan, publish what the nodes need, then write status and events.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{self as core, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1 as networking;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{ObjectKey, Resource};
use keelson_routing::meta::{Kind, Meta};
use keelson_routing::plan::{Objects, Owners, Plan, plan};
use keelson_routing::published::{NAMESPACE, STATE_SECRET, State, Versions};
use keelson_routing::sources::{self, Sources, Watch, Watcher, gateway_resource};
use keelson_routing::{CLASS, CONTROLLER};
use parking_lot::Mutex;
use serde_json::json;

use super::acme::Acme;
use super::definitions::Definition;
use super::problems::Told;
use super::published::{self, Needed, Present, Wanted};
use super::secrets::Secret;
use super::status;
use super::view::{Offer, View};
use super::writes::{self, Change, Write};
use crate::context::Context;
use crate::workers::{Error, Reconciler};

/// Of each sort in one round, so that a new certificate does not wait for the status of thousands of Ingresses.
const MOST_WRITES: usize = 256;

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
    /// Resources whose class has been seen to. A class that somebody deletes stays away until the next leader starts.
    have_class: HashSet<String>,
    /// Ingresses that have our addresses, to be cleared if they move to another class.
    served: HashSet<Box<str>>,
    active: Option<Active>,
}

/// What is followed while there is something to serve.
struct Active {
    secrets: Watch<Secret>,
    needed: Arc<Mutex<Needed>>,
    acme: Acme,
    told: Told,
}

impl Controller {
    pub fn new(context: &Context, watcher: Watcher, is_active: Arc<AtomicBool>) -> Controller {
        let definitions = Resource::new("apiextensions.k8s.io", "v1", "customresourcedefinitions");
        let sources = Sources::start(&watcher);
        let memory =
            Memory { sources, owners: Owners::new(), have_class: HashSet::new(), served: HashSet::new(), active: None };
        Controller {
            events: context.events("gateway-controller"),
            nodes: context.informer(),
            services: context.informer(),
            slices: context.informer(),
            definitions: watcher.watch(&definitions, InformerOptions::default()),
            published: watcher.watch(&Resource::of::<core::Secret>(), sources::published()),
            memory: memory.into(),
            is_active,
            watcher,
        }
    }

    fn activate(&self) -> Active {
        let needed = Arc::new(Mutex::new(Needed::default()));
        let shared = needed.clone();
        let matters = move |event: &Event<Secret>| match event {
            Event::Applied { new: secret, .. } | Event::Deleted(secret) => shared.lock().contains(&secret.meta.key),
            Event::Resync => true,
        };
        let secrets = self.watcher.watch_if(&Resource::of::<core::Secret>(), InformerOptions::default(), matters);
        Active { secrets, needed, acme: Acme::new(&self.watcher, self.events.clone()), told: Told::default() }
    }

    /// None while a watch has not synced; it starts another round when it has.
    fn round(&self, memory: &mut Memory) -> Option<Round> {
        (self.definitions.has_synced() && self.published.has_synced()).then_some(())?;
        let versions: Versions = self.definitions.store().values().filter_map(|it| it.served.clone()).collect();
        memory.sources.follow(&self.watcher, &versions);
        let mut objects = memory.sources.objects()?;
        let nodes = self.nodes.store();
        if !objects.services.is_empty() {
            let listed = nodes.values().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
            objects.node_addresses = listed.filter_map(|entry| entry.address.parse().ok()).collect();
        }
        let stored =
            self.published.get(NAMESPACE, STATE_SECRET).and_then(|it| published::state(&it)).unwrap_or_default();
        for (host, owner) in &stored.owners {
            memory.owners.entry(host.as_str().into()).or_insert_with(|| owner.as_str().into());
        }
        let mut plan = plan(&objects, &memory.owners);
        memory.owners = std::mem::take(&mut plan.owners);

        let is_active = !plan.ingresses.is_empty() || !plan.gateways.is_empty();
        self.is_active.store(is_active, SeqCst);
        let (mut round, mut wanted) = (Round::default(), <[Wanted; 3]>::default());
        let mut view = View { offers: Vec::new(), services: self.services.store(), secrets: None };
        if is_active {
            let active = memory.active.get_or_insert_with(|| self.activate());
            *active.needed.lock() = Needed::of(&plan);
            view.secrets = Some(active.secrets.has_synced().then(|| active.secrets.store())?);
            view.offers = self.nodes.store().values().filter_map(|node| Offer::of(node)).collect();
            round.again = active.acme.sync(&plan, &view, &stored);
            let versions = if plan.gateways.is_empty() { Versions::new() } else { versions.clone() };
            let state = State { versions, owners: plan.contested.clone(), challenges: active.acme.challenges() };
            let [services, slices] = published::services(&plan, &view);
            wanted = [published::secrets(&active.needed.lock(), &view, &state), services, slices];
            active.told.update(&plan, &view, &self.events);
        } else {
            memory.active = None;
        }
        let (secrets, slices) = (self.published.store(), self.slices.store());
        let present = Present::all(secrets.values(), view.services.namespace(NAMESPACE), slices.namespace(NAMESPACE));
        round.published =
            present.into_iter().zip(wanted).flat_map(|(there, wanted)| published::writes(there, wanted)).collect();
        round.published.extend(classes(&objects, &versions, &mut memory.have_class));
        round.status = gateway_status(&objects, &plan, &view, &versions);
        self.ingress_status(&objects, &plan, &view, &mut memory.served, &mut round.status);
        Some(round)
    }

    fn ingress_status(
        &self,
        objects: &Objects,
        plan: &Plan,
        view: &View,
        served: &mut HashSet<Box<str>>,
        writes: &mut Vec<Write>,
    ) {
        let addresses: Vec<String> = view.addresses(&[80, 443]).iter().map(ToString::to_string).collect();
        let before = std::mem::replace(served, plan.ingresses.iter().map(|ingress| ingress.meta.uid.clone()).collect());
        for ingress in &objects.ingresses {
            let is_ours = served.contains(&ingress.meta.uid);
            let wanted = if is_ours { &addresses[..] } else { &[] };
            if is_ours && !before.contains(&ingress.meta.uid) && ingress.addresses.is_empty() {
                self.events.normal(&ingress.meta.reference(Kind::Ingress), "Sync", "Served by the built-in gateway");
            }
            if (is_ours || before.contains(&ingress.meta.uid)) && ingress.addresses != wanted {
                let entries: Vec<_> = wanted.iter().map(|address| json!({ "ip": address })).collect();
                let status = json!({ "loadBalancer": { "ingress": entries } });
                writes.push(Write::status(Resource::of::<networking::Ingress>(), &ingress.meta, status));
            }
        }
    }
}

#[derive(Default)]
struct Round {
    published: Vec<Write>,
    status: Vec<Write>,
    again: Option<Duration>,
}

/// A new cluster has its default IngressClass from the API server. The one made here, for an upgraded cluster, is no default.
fn classes(objects: &Objects, versions: &Versions, have_class: &mut HashSet<String>) -> Vec<Write> {
    let of_ingresses =
        (Resource::of::<networking::IngressClass>(), "controller", objects.ingress_classes.iter().any(|it| it.is_ours));
    let of_gateways = gateway_resource(versions, "gatewayclasses").filter(|_| versions.contains_key("gateways"));
    let of_gateways = of_gateways.map(|it| (it, "controllerName", objects.gateway_classes.iter().any(|it| it.is_ours)));
    have_class.retain(|name| name == "ingressclasses" || of_gateways.is_some());
    let mut writes = Vec::new();
    for (resource, field, exists) in [of_ingresses].into_iter().chain(of_gateways) {
        if exists {
            have_class.insert(resource.resource);
        } else if !have_class.contains(&resource.resource) {
            let kind = if field == "controller" { "IngressClass" } else { "GatewayClass" };
            let version = format!("{}/{}", resource.group, resource.version);
            let class = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": CLASS }, "spec": { field: CONTROLLER } });
            writes.push(Write { resource, key: ObjectKey::cluster(CLASS), change: Change::Create(class) });
        }
    }
    writes
}

fn gateway_status(objects: &Objects, plan: &Plan, view: &View, versions: &Versions) -> Vec<Write> {
    let write =
        |name, meta: &Meta, status: Option<_>| Some(Write::status(gateway_resource(versions, name)?, meta, status?));
    let ours = objects.gateway_classes.iter().filter(|class| class.is_ours);
    let classes = ours.filter_map(|class| write("gatewayclasses", &class.meta, status::class(class)));
    let gateways = plan.gateways.iter().filter_map(|it| write("gateways", &it.gateway.meta, status::gateway(it, view)));
    let reports: HashMap<_, _> = plan.routes.iter().map(|report| (&report.route.origin, report)).collect();
    let routes = objects.routes.iter().filter_map(|route| {
        write(
            route.origin.kind.resource(),
            &route.meta,
            status::route(route, reports.get(&route.origin).copied(), view),
        )
    });
    classes.chain(gateways).chain(routes).take(MOST_WRITES + 1).collect()
}

impl Reconciler for Controller {
    type Key = ObjectKey;

    async fn reconcile(&self, _: &ObjectKey) -> Result<Option<Duration>, Error> {
        let (mut memory, started) = (self.memory.lock().await, Instant::now());
        let Some(Round { mut published, mut status, again }) = self.round(&mut memory) else { return Ok(None) };
        let (planning, has_more) = (started.elapsed(), published.len().max(status.len()) > MOST_WRITES);
        published.truncate(MOST_WRITES);
        status.truncate(MOST_WRITES);
        let first = writes::send(&self.watcher.client, published).await;
        first.and(writes::send(&self.watcher.client, status).await)?;
        // However fast objects change, planning takes at most a fifth of a CPU.
        tokio::time::sleep(planning * 4).await;
        Ok(if has_more { Some(Duration::ZERO) } else { again })
    }
}
