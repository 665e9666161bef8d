//! The watches from which plans are made.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{Cached, Client, Resource};
use keelson_process::Shutdown;

use crate::GATEWAY_GROUP;
use crate::addresses::Class;
use crate::backend_tls::Policy;
use crate::forward::PortRoute;
use crate::gateway::{Gateway, GatewayClass, Namespace, ReferenceGrant};
use crate::ingress::Ingress;
use crate::meta::Kind;
use crate::plan::Objects;
use crate::published::{self, Versions};
use crate::route::Route;
use crate::transport::Transport;

/// Starts informers that call one function when something has changed.
#[derive(Clone)]
pub struct Watcher {
    pub client: Client,
    pub shutdown: Shutdown,
    pub wake: Arc<dyn Fn() + Send + Sync>,
}

impl Watcher {
    /// It also wakes when the informer has synced.
    pub fn watch<K: Cached>(&self, resource: &Resource, options: InformerOptions<K>) -> Watch<K> {
        self.watch_if(resource, options, |_| true)
    }

    /// Shows every change to `matters`, and wakes only for those that do.
    pub fn watch_if<K: Cached>(
        &self,
        resource: &Resource,
        options: InformerOptions<K>,
        matters: impl Fn(&Event<K>) -> bool + Send + Sync + 'static,
    ) -> Watch<K> {
        let (api, end) = (
            self.client.resource(resource, &options.namespace),
            self.shutdown.child(),
        );
        let informer = Informer::start_on(api, options, &end);
        let (mut changes, own, wake) = (informer.subscribe(), informer.clone(), self.wake.clone());
        keelson_process::spawn(async move {
            // What a panic has lost is made up for by the first wake-up.
            keelson_process::supervised!("routing-changes", async {
                own.synced().await;
                wake();
                while let Some(batch) = changes.batch().await {
                    if batch.iter().filter(|event| matters(event)).count() > 0 {
                        wake();
                    }
                }
            })
            .await;
        });
        Watch { informer, end }
    }
}

/// An informer whose watch ends when this is dropped.
pub struct Watch<K> {
    informer: Informer<K>,
    end: Shutdown,
}

impl<K> std::ops::Deref for Watch<K> {
    type Target = Informer<K>;

    fn deref(&self) -> &Informer<K> {
        &self.informer
    }
}

impl<K> Drop for Watch<K> {
    fn drop(&mut self) {
        self.end.begin();
    }
}

pub struct Sources {
    ingress_classes: Watch<Class>,
    ingresses: Watch<Ingress>,
    versions: Versions,
    gateway_api: Option<GatewayApi>,
    /// The Services of own addresses, which are watched only while a class or a Gateway can have
    /// one.
    services: Option<Watch<Service>>,
}

struct GatewayApi {
    classes: Watch<GatewayClass>,
    gateways: Watch<Gateway>,
    sets: Option<Watch<Gateway>>,
    routes: Vec<Watch<Route>>,
    port_routes: Vec<Watch<PortRoute>>,
    policies: Option<Watch<Policy>>,
    grants: Option<Watch<ReferenceGrant>>,
    namespaces: Watch<Namespace>,
}

#[derive(Default)]
pub struct Watched {
    /// The ListenerSets follow its Gateways.
    pub objects: Objects,
    /// The same IngressClasses as those of `objects`.
    pub classes: Vec<Arc<Class>>,
    pub port_routes: Vec<Arc<PortRoute>>,
    pub policies: Vec<Arc<Policy>>,
}

impl Sources {
    pub fn start(watcher: &Watcher) -> Sources {
        let resource = |name| Resource::new("networking.k8s.io", "v1", name);
        Sources {
            ingress_classes: watcher.watch(&resource("ingressclasses"), InformerOptions::default()),
            ingresses: watcher.watch(&resource("ingresses"), InformerOptions::default()),
            versions: Versions::new(),
            gateway_api: None,
            services: None,
        }
    }

    /// Watches these resources of Gateway API from now on.
    pub fn follow(&mut self, watcher: &Watcher, versions: &Versions) {
        if self.versions != *versions {
            self.versions = versions.clone();
            self.gateway_api = GatewayApi::start(watcher, versions);
        }
        let has_addresses = self.gateway_api.is_some()
            || self
                .ingress_classes
                .store()
                .values()
                .any(|class| class.request.is_some());
        let start = || watcher.watch(&Resource::of::<Service>(), published());
        self.services = has_addresses.then(|| self.services.take().unwrap_or_else(start));
    }

    /// None until all watches have synced: a part of the objects would be a wrong table.
    pub fn objects(&self) -> Option<Objects> {
        self.objects_with(&all(&self.ingress_classes)?)
    }

    fn objects_with(&self, classes: &[Arc<Class>]) -> Option<Objects> {
        let mut objects = Objects {
            ingress_classes: classes.iter().map(|it| it.class.clone()).collect(),
            ingresses: all(&self.ingresses)?,
            services: all_of(&self.services)?,
            ..Objects::default()
        };
        if let Some(api) = &self.gateway_api {
            objects.gateway_classes = all(&api.classes)?;
            objects.gateways = all(&api.gateways)?;
            objects.namespaces = all(&api.namespaces)?;
            (objects.routes, objects.grants) = (all_of(&api.routes)?, all_of(&api.grants)?);
        }
        Some(objects)
    }

    /// The same, with all kinds.
    pub fn watched(&self) -> Option<Watched> {
        let classes = all(&self.ingress_classes)?;
        // A class has asked for an address since the last `follow`. Its change has caused another
        // round.
        if self.services.is_none() && classes.iter().any(|class| class.request.is_some()) {
            return None;
        }
        let mut watched = Watched {
            objects: self.objects_with(&classes)?,
            classes,
            ..Watched::default()
        };
        if let Some(api) = &self.gateway_api {
            watched.objects.gateways.extend(all_of(&api.sets)?);
            (watched.port_routes, watched.policies) =
                (all_of(&api.port_routes)?, all_of(&api.policies)?);
        }
        Some(watched)
    }
}

fn all<K: Cached>(informer: &Informer<K>) -> Option<Vec<Arc<K>>> {
    informer
        .has_synced()
        .then(|| informer.store().values().cloned().collect())
}

fn all_of<'a, K: Cached>(watches: impl IntoIterator<Item = &'a Watch<K>>) -> Option<Vec<Arc<K>>> {
    Some(
        watches
            .into_iter()
            .map(|watch| all(watch))
            .collect::<Option<Vec<_>>>()?
            .concat(),
    )
}

/// None if its CustomResourceDefinition is not there.
pub fn gateway_resource(versions: &Versions, name: &str) -> Option<Resource> {
    Some(Resource::new(GATEWAY_GROUP, versions.get(name)?, name))
}

/// Selects what the controller keeps.
pub fn published<K>() -> InformerOptions<K> {
    InformerOptions::default()
        .namespace(published::NAMESPACE)
        .labels(published::LABEL)
}

impl GatewayApi {
    fn start(watcher: &Watcher, versions: &Versions) -> Option<GatewayApi> {
        let resource = |name| gateway_resource(versions, name);
        let (classes, gateways) = (resource("gatewayclasses")?, resource("gateways")?);
        let routes = [Kind::HttpRoute, Kind::GrpcRoute, Kind::TlsRoute]
            .map(|kind| resource(kind.resource()));
        let port_routes = Transport::ALL.map(|transport| resource(transport.resource()));
        Some(GatewayApi {
            sets: resource("listenersets")
                .map(|sets| watcher.watch(&sets, InformerOptions::default())),
            port_routes: port_routes
                .iter()
                .flatten()
                .map(|it| watcher.watch(it, InformerOptions::default()))
                .collect(),
            policies: resource("backendtlspolicies")
                .map(|it| watcher.watch(&it, InformerOptions::default())),
            classes: watcher.watch(&classes, InformerOptions::default()),
            gateways: watcher.watch(&gateways, InformerOptions::default()),
            routes: routes
                .iter()
                .flatten()
                .map(|routes| watcher.watch(routes, InformerOptions::default()))
                .collect(),
            grants: resource("referencegrants")
                .map(|grants| watcher.watch(&grants, InformerOptions::default())),
            namespaces: watcher.watch(
                &Resource::new("", "v1", "namespaces"),
                InformerOptions::default(),
            ),
        })
    }
}
