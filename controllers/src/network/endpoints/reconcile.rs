//! One round for one Service: write its Endpoints if they are not what they should be.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, DeleteOptions, ObjectKey, reference};

use super::{components, plan};
use crate::framework::{Context, Error, Reconciler};
use crate::network::backends::{self, Triggers};
use crate::network::slices::SERVICE;
use crate::objects::Pod;

pub struct EndpointsReconciler {
    client: Client,
    services: Informer<Service>,
    endpoints: Informer<Endpoints>,
    pods: Informer<Pod>,
    slices: Informer<EndpointSlice>,
    events: EventRecorder,
    triggers: Triggers,
}

impl EndpointsReconciler {
    pub fn new(context: &Context) -> Self {
        Self {
            client: context.client.clone(),
            services: context.informer(),
            endpoints: context.informer(),
            pods: context.informer(),
            slices: context.informer(),
            events: context.events("endpoint-controller"),
            triggers: Triggers::default(),
        }
    }

    async fn write(
        &self,
        key: &ObjectKey,
        endpoints: &Endpoints,
    ) -> Result<(), keelson_client::Error> {
        let api = self.client.namespaced::<Endpoints>(&key.namespace);
        let is_new = endpoints.metadata.resource_version.is_none();
        let outcome = match is_new {
            true => api.create(endpoints).await,
            false => api.update(&key.name, endpoints).await,
        };
        let Err(error) = outcome else {
            return Ok(());
        };
        // That the cache was behind is nothing to tell people.
        if !error.is_conflict() && !error.is_already_exists() && !error.is_namespace_terminating() {
            let (reason, message) = match is_new {
                true => (
                    "FailedToCreateEndpoint",
                    format!("Failed to create endpoint for service {key}: {error}"),
                ),
                false => (
                    "FailedToUpdateEndpoint",
                    format!("Failed to update endpoint {key}: {error}"),
                ),
            };
            self.events.warning(&reference(endpoints), reason, message);
        }
        Err(error)
    }
}

impl Reconciler for EndpointsReconciler {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(service) = self.services.get_key(key) else {
            self.triggers.forget(key);
            // Endpoints go with their Service, whoever made them, and also if they are not in the
            // cache yet.
            let api = self.client.namespaced::<Endpoints>(&key.namespace);
            return match api.delete(&key.name, &DeleteOptions::default()).await {
                Err(error) if !error.is_not_found() => Err(error.into()),
                _ => Ok(None),
            };
        };
        if !backends::selects_pods(&service) {
            return Ok(None);
        }
        let pods = backends::selected(&service, &self.pods.store());
        let triggered = self.triggers.since_last(key, &service, &pods);
        let present = self.endpoints.get_key(key);
        let mut of_components = Vec::new();
        if *key.namespace == *components::NAMESPACE && backends::is_headless(&service) {
            let slices = self.slices.by_index(SERVICE, &key.to_string());
            of_components.extend(
                slices
                    .iter()
                    .filter(|it| components::lists_metrics(it))
                    .flat_map(|it| components::offers(it)),
            );
        }
        let Some(endpoints) = plan::plan(
            &service,
            &pods,
            of_components,
            present.as_deref(),
            triggered,
        ) else {
            return Ok(None);
        };
        self.write(key, &endpoints).await?;
        Ok(None)
    }
}
