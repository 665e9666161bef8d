//! Keeps the endpoints of the table's backends current. A change of one Service touches only that
//! Service.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1 as api;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::endpoints::{Acknowledger, revision_of};
use keelson_client::informer::{Event, InformerOptions, Subscription};
use keelson_client::{ObjectKey, Resource};
use keelson_routing::backend_tls::Policies;
use keelson_routing::cached;
use keelson_routing::forward::{self, ListenerPort};
use keelson_routing::ingress::Ingress;
use keelson_routing::meta::{Document, Meta};
use keelson_routing::sources::Watch;
use serde::Deserialize;
use tokio::task::JoinHandle;

use super::Context;
use super::outbound::{self, Known, Outbound, Told};
use super::services::{self, BY_ADDRESS, BY_SERVICE, Service, service_of};
use crate::serve::backend::{Backend, MISSING, Transport, Way};
use crate::serve::{BackendKey, Purpose, Routes, Server, SignOnKey};

/// Within this, the node proxies have written a changed NetworkPolicy to the kernel.
const POLICY_DELAYS: [Duration; 3] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(5),
];

cached!(Policy);

#[derive(Deserialize)]
#[serde(from = "Document")]
struct Policy {
    meta: Meta,
}

impl From<Document> for Policy {
    fn from(document: Document) -> Policy {
        Policy {
            meta: Meta::from(&document.metadata),
        }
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
    acknowledging: JoinHandle<!>,
    /// The highest of the EndpointSlices that are in force.
    revision: i64,
    /// None while no backend is named by host.
    outbound: Option<Outbound>,
    told: Told,
    /// The Ingresses in force, which get the events about backends that are named by host.
    ingresses: Vec<Arc<Ingress>>,
    tls_policies: Policies,
}

impl Drop for Backends {
    fn drop(&mut self) {
        self.acknowledging.abort();
    }
}

impl Backends {
    pub fn start(context: &Context) -> Backends {
        let by_address = InformerOptions::default().index(BY_ADDRESS, |service: &Service| {
            service
                .external
                .iter()
                .chain(&service.cluster_ips)
                .map(ToString::to_string)
                .collect()
        });
        let services = context
            .watcher
            .watch(&Resource::of::<api::Service>(), by_address);
        let by_service = InformerOptions::default()
            .index(BY_SERVICE, |slice| {
                service_of(slice).iter().map(ToString::to_string).collect()
            })
            .transform(services::slim);
        let slices = context
            .watcher
            .watch(&Resource::of::<EndpointSlice>(), by_service);
        let (server, policies) = (
            context.server.clone(),
            Resource::new("networking.k8s.io", "v1", "networkpolicies"),
        );
        let policies = context.watcher.watch_if(
            &policies,
            InformerOptions::default(),
            move |event: &Event<Policy>| {
                if let Some(policy) = objects(event).next() {
                    keelson_process::spawn(reconnect(
                        server.clone(),
                        policy.meta.key.namespace.clone(),
                    ));
                }
                false
            },
        );
        let acknowledger = Acknowledger::default();
        let (own, client) = (acknowledger.clone(), context.watcher.client.clone());
        let acknowledging = keelson_process::spawn(async move { own.run(&client).await });
        Backends {
            acknowledger,
            acknowledging,
            revision: 0,
            outbound: None,
            told: Told::default(),
            ingresses: Vec::new(),
            tls_policies: Policies::default(),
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

    /// Swaps the routes in, once they have their backends.
    pub fn put_in_force(
        &mut self,
        mut routes: Routes,
        ingresses: Vec<Arc<Ingress>>,
        policies: Policies,
        context: &Context,
    ) {
        let before = context.server.routes.load_full();
        let has_policies = !(policies.is_empty() && self.tls_policies.is_empty());
        self.tls_policies = policies;
        routes.add_backends(&before);
        for (key, backend) in routes.backends.values().flatten() {
            if !backend.is_settled() || (has_policies && key.purpose == Purpose::Route) {
                self.fill(key, backend, context);
            }
        }
        let (mut sign_on, mut limited) = (HashMap::new(), HashSet::new());
        for (site, frontend) in &routes.table.frontends {
            for (rule, middleware) in frontend.middlewares() {
                limited.extend(
                    middleware
                        .limits
                        .as_ref()
                        .map(|_| &*rule.origin.key.namespace),
                );
                let Some(key) = middleware
                    .sign_on
                    .as_ref()
                    .map(|it| SignOnKey::of(rule, it, site))
                else {
                    continue;
                };
                sign_on.entry(key).or_insert_with_key(|key: &SignOnKey| {
                    match (before.sign_on.get(key), &key.server) {
                        (Some(known), _) => known.clone(),
                        (None, Some(_)) => Arc::default(),
                        (None, None) => Arc::new(Backend::to_itself(key.address)),
                    }
                });
            }
        }
        context
            .server
            .limiter
            .keep(|namespace| limited.contains(namespace));
        context.server.observer.keep(&routes.table);
        context
            .server
            .routes
            .store(Arc::new(Routes { sign_on, ..routes }));
        self.ingresses = ingresses;
        self.fill_outbound(context);
    }

    fn fill_outbound(&mut self, context: &Context) {
        let (routes, services, slices) = (
            &context.server.routes.load_full(),
            &self.services.store(),
            &self.slices.store(),
        );
        let wanted = outbound::wanted(routes, services, &self.tls_policies);
        if wanted.is_empty() {
            self.outbound = None;
            return self.told.update(Default::default(), context);
        }
        let outbound = self
            .outbound
            .get_or_insert_with(|| Outbound::start(context));
        if let Some(refused) = outbound.fill(
            &wanted,
            Known {
                routes,
                services,
                slices,
                ingresses: &self.ingresses,
            },
            context,
        ) {
            self.told.update(refused, context);
        }
    }

    /// Puts the changes of Services and EndpointSlices in force.
    pub fn follow_changes(&mut self, context: &Context) {
        let (services, slices) = (
            self.service_changes.take_ready(),
            self.slice_changes.take_ready(),
        );
        let routes = context.server.routes.load_full();
        let mut changed: HashSet<ObjectKey> = slices
            .iter()
            .flat_map(objects)
            .filter_map(service_of)
            .collect();
        changed.extend(
            services
                .iter()
                .flat_map(objects)
                .map(|service| service.meta.key.clone()),
        );
        if services.iter().any(|it| matches!(it, Event::Resync))
            || slices.iter().any(|it| matches!(it, Event::Resync))
        {
            changed.extend(routes.backends.keys().cloned());
            self.revision = self
                .slices
                .store()
                .values()
                .map(|slice| revision_of(slice))
                .fold(self.revision, i64::max);
        }
        let mut is_outbound_stale = self
            .outbound
            .as_ref()
            .is_some_and(|it| it.changes.take() || !changed.is_empty());
        for (key, backend) in changed
            .iter()
            .filter_map(|service| routes.backends.get(service))
            .flatten()
        {
            is_outbound_stale |= !self.fill(key, backend, context);
        }
        if is_outbound_stale {
            self.fill_outbound(context);
        }
        // From here on, no new request goes to an endpoint that `slices` have taken out.
        self.revision = slices
            .iter()
            .flat_map(objects)
            .map(revision_of)
            .fold(self.revision, i64::max);
        self.acknowledger.set_in_force(self.revision);
    }

    /// False for an ExternalName, which is left to [`outbound`].
    fn fill(
        &self,
        BackendKey { target, purpose }: &BackendKey,
        backend: &Backend,
        context: &Context,
    ) -> bool {
        let (service, is_udp) = (
            self.services.get_key(&target.service),
            *purpose == Purpose::Udp,
        );
        let transport = if is_udp {
            forward::Transport::Udp
        } else {
            forward::Transport::Tcp
        };
        match service
            .as_ref()
            .map(|service| (service, service.port_for(transport, &target.port)))
        {
            Some((service, _)) if service.is_closed => {
                backend.refuse("the Service asks for a protection that cannot be given")
            }
            Some((service, _)) if service.external_name.is_some() && !is_udp => return false,
            Some((service, Some(port))) => {
                let addresses = services::endpoints_of(
                    &self.slices.store(),
                    &target.service,
                    &port.name,
                    &context.options,
                );
                let validation = self
                    .tls_policies
                    .of_port(&target.service, &port.name)
                    .filter(|_| *purpose == Purpose::Route);
                let transport = Transport::new(
                    target.protocol.unwrap_or(port.protocol),
                    Way::Endpoint,
                    validation.cloned(),
                );
                backend.set_by(transport, addresses, &service.meta.uid);
            }
            _ => backend.refuse(MISSING),
        }
        true
    }

    /// The ports that Services want at the node's addresses, each with one of those Services.
    pub fn service_ports(&self, addresses: &HashSet<IpAddr>) -> HashMap<ListenerPort, String> {
        let mut ports = HashMap::new();
        for service in addresses
            .iter()
            .flat_map(|address| self.services.by_index(BY_ADDRESS, &address.to_string()))
        {
            for port in &service.ports {
                let name = format!("the Service {}", service.meta.key);
                ports
                    .entry((port.transport, port.number))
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
        let of_services = routes
            .backends
            .iter()
            .flat_map(|(service, all)| all.iter().map(move |it| (service, &it.1)));
        // A name may lead to any namespace.
        let affected = of_services
            .filter(|(service, backend)| service.namespace == namespace || backend.is_named());
        affected
            .map(|(_, backend)| backend)
            .chain(routes.sign_on.values())
            .for_each(|backend| backend.reconnect());
    }
}
