//! Keeps the endpoints of the table's backends current. A change of one Service touches only that Service.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1 as api;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::endpoints::{Acknowledger, revision_of};
use keelson_client::informer::{Event, InformerOptions, Subscription};
use keelson_client::{ObjectKey, Resource};
use keelson_routing::cached;
use keelson_routing::meta::{Document, Meta};
use keelson_routing::sources::Watch;
use keelson_routing::table::Table;
use serde::Deserialize;
use tokio::task::JoinHandle;

use super::Context;
use super::services::{self, Service, service_of};
use crate::serve::backend::Backend;
use crate::serve::{Routes, Server};

const SERVICE: &str = "service";
const EXTERNAL: &str = "external";
/// Within this, the node proxies have written a changed NetworkPolicy to the kernel.
const POLICY_DELAYS: [Duration; 3] = [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5)];

cached!(Policy);

#[derive(Deserialize)]
#[serde(from = "Document")]
struct Policy {
    meta: Meta,
}

impl From<Document> for Policy {
    fn from(document: Document) -> Policy {
        Policy { meta: Meta::from(&document.metadata) }
    }
}

pub struct Backends {
    services: Watch<Service>,
    slices: Watch<EndpointSlice>,
    service_changes: Subscription<Service>,
    slice_changes: Subscription<EndpointSlice>,
    _policies: Watch<Policy>,
    /// Terminating pods wait for it, for as long as `acknowledging` runs.
    acknowledger: Acknowledger,
    acknowledging: JoinHandle<Infallible>,
    /// The highest of the EndpointSlices that are in force.
    revision: i64,
}

impl Drop for Backends {
    fn drop(&mut self) {
        self.acknowledging.abort();
    }
}

impl Backends {
    pub fn start(context: &Context) -> Backends {
        let by_address = InformerOptions::default()
            .index(EXTERNAL, |service: &Service| service.external.iter().map(ToString::to_string).collect());
        let services = context.watcher.watch(&Resource::of::<api::Service>(), by_address);
        let by_service = InformerOptions::default()
            .index(SERVICE, |slice| service_of(slice).iter().map(ToString::to_string).collect())
            .transform(services::slim);
        let slices = context.watcher.watch(&Resource::of::<EndpointSlice>(), by_service);
        let (server, policies) = (context.server.clone(), Resource::new("networking.k8s.io", "v1", "networkpolicies"));
        let policies = context.watcher.watch_if(&policies, InformerOptions::default(), move |event: &Event<Policy>| {
            if let Some(policy) = objects(event).next() {
                tokio::spawn(reconnect(server.clone(), policy.meta.key.namespace.clone()));
            }
            false
        });
        let acknowledger = Acknowledger::default();
        let (own, client) = (acknowledger.clone(), context.watcher.client.clone());
        let acknowledging = keelson_process::spawn(async move { own.run(&client).await });
        Backends {
            acknowledger,
            acknowledging,
            revision: 0,
            service_changes: services.subscribe(),
            slice_changes: slices.subscribe(),
            services,
            slices,
            _policies: policies,
        }
    }

    pub fn have_synced(&self) -> bool {
        self.services.has_synced() && self.slices.has_synced()
    }

    /// Swaps the table in. Backends that were in the last one keep their connections.
    pub fn put_in_force(&self, table: Table, context: &Context) {
        let (before, mut backends) = (context.server.routes.load_full(), HashMap::<_, Vec<Arc<Backend>>>::new());
        for target in table.rules().flat_map(|rule| &rule.backends).filter_map(|backend| backend.target.as_ref()) {
            let of_service = backends.entry(target.service.clone()).or_default();
            if of_service.iter().all(|known| known.target != *target) {
                of_service.push(before.backend(target).cloned().unwrap_or_else(|| {
                    let backend = Backend::new(target.clone());
                    self.fill(&backend, context);
                    Arc::new(backend)
                }));
            }
        }
        context.server.observer.keep(&table);
        context.server.routes.store(Arc::new(Routes { table, backends }));
    }

    /// Puts the changes of Services and EndpointSlices in force.
    pub fn follow_changes(&mut self, context: &Context) {
        let (services, slices) = (self.service_changes.take_ready(), self.slice_changes.take_ready());
        let routes = context.server.routes.load_full();
        let mut changed: HashSet<ObjectKey> = slices.iter().flat_map(objects).filter_map(service_of).collect();
        changed.extend(services.iter().flat_map(objects).map(|service| service.meta.key.clone()));
        if services.iter().any(|it| matches!(it, Event::Resync)) || slices.iter().any(|it| matches!(it, Event::Resync))
        {
            changed.extend(routes.backends.keys().cloned());
            self.revision = self.slices.store().values().map(|slice| revision_of(slice)).fold(self.revision, i64::max);
        }
        for backend in changed.iter().filter_map(|service| routes.backends.get(service)).flatten() {
            self.fill(backend, context);
        }
        // From here on, no new request goes to an endpoint that `slices` have taken out.
        self.revision = slices.iter().flat_map(objects).map(revision_of).fold(self.revision, i64::max);
        self.acknowledger.set_in_force(self.revision);
    }

    fn fill(&self, backend: &Backend, context: &Context) {
        let (target, slices) = (&backend.target, self.slices.store());
        let Some(service) = self.services.get_key(&target.service) else { return backend.set_missing() };
        let Some(port) = service.port(&target.port) else { return backend.set_missing() };
        let key = target.service.to_string();
        let addresses = services::endpoints(
            slices.by_index(SERVICE, &key).map(Arc::as_ref),
            &port.name,
            context.options.families(),
        );
        backend.set(target.protocol.unwrap_or(port.protocol), addresses, &service.meta.uid);
    }

    /// The ports that Services want at the node's addresses, each with one of those Services.
    pub fn service_ports(&self, addresses: &HashSet<IpAddr>) -> HashMap<u16, String> {
        let mut ports = HashMap::new();
        for service in addresses.iter().flat_map(|address| self.services.by_index(EXTERNAL, &address.to_string())) {
            for port in &service.ports {
                let name = format!("the Service {}", service.meta.key);
                ports
                    .entry(port.number)
                    .and_modify(|known: &mut String| *known = name.clone().min(known.clone()))
                    .or_insert(name);
            }
        }
        ports
    }
}

/// The object after a change, and before it.
fn objects<K>(event: &Event<K>) -> impl Iterator<Item = &K> {
    let (new, old) = match event {
        Event::Applied { old, new } => (Some(new), old.as_ref()),
        Event::Deleted(last) => (Some(last), None),
        Event::Resync => (None, None),
    };
    new.into_iter().chain(old).map(Arc::as_ref)
}

/// A policy cuts no established connection, so pooled ones would carry new requests past it.
async fn reconnect(server: Arc<Server>, namespace: Arc<str>) {
    for delay in POLICY_DELAYS {
        tokio::time::sleep(delay).await;
        let routes = server.routes.load();
        let of_namespace = routes.backends.iter().filter(|(service, _)| service.namespace == namespace);
        of_namespace.flat_map(|(_, backends)| backends).for_each(|backend| backend.reconnect());
    }
}
