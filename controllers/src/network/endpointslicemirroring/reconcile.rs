//! One round for one Endpoints object.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{ObjectKey, reference};

use super::plan::{self, MANAGER, Plan};
use crate::framework::expectations::EXPIRY;
use crate::framework::{Context, Error, Reconciler};
use crate::network::slices::{self, Changes, SERVICE, Writer};

pub struct Mirror {
    endpoints: Informer<Endpoints>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    events: EventRecorder,
    writer: Arc<Writer>,
    limit: usize,
}

impl Mirror {
    pub fn new(context: &Context, writer: Arc<Writer>, limit: usize) -> Self {
        Self {
            endpoints: context.informer(),
            services: context.informer(),
            slices: context.informer(),
            events: context.events("endpoint-slice-mirroring-controller"),
            writer,
            limit,
        }
    }

    /// The Endpoints, if they are to be mirrored.
    fn mirrored(&self, key: &ObjectKey) -> Option<Arc<Endpoints>> {
        let endpoints = self
            .endpoints
            .get_key(key)
            .filter(|endpoints| plan::is_mirrored(endpoints))?;
        let service = self.services.get_key(key)?;
        service
            .spec
            .as_ref()
            .is_none_or(|spec| spec.selector.is_none())
            .then_some(endpoints)
    }

    fn tell(&self, endpoints: &Endpoints, plan: &Plan) {
        let about = reference(endpoints);
        if plan.invalid > 0 {
            let message = format!(
                "Skipped {} invalid IP addresses when mirroring to EndpointSlices",
                plan.invalid
            );
            self.events.warning(&about, "InvalidIPAddress", message);
        }
        if plan.skipped > plan.invalid {
            let (limit, skipped) = (self.limit, plan.skipped);
            let message = format!(
                "A max of {limit} addresses can be mirrored to EndpointSlices per Endpoints subset. {skipped} addresses were skipped"
            );
            self.events
                .warning(&about, "TooManyAddressesToMirror", message);
        }
    }
}

impl Reconciler for Mirror {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        if !self.writer.is_settled(key) {
            // What is awaited brings the Endpoints back here, if it comes at all.
            return Ok(Some(EXPIRY));
        }
        let is_ours = |slice: &Arc<EndpointSlice>| {
            slices::is_managed_by(slice, MANAGER) && slice.metadata.deletion_timestamp.is_none()
        };
        let slices: Vec<_> = self
            .slices
            .by_index(SERVICE, &key.to_string())
            .into_iter()
            .filter(is_ours)
            .collect();
        let Some(endpoints) = self.mirrored(key) else {
            self.writer
                .write(
                    key,
                    Changes {
                        delete: slices,
                        ..Default::default()
                    },
                )
                .await?;
            self.writer.forget(key);
            return Ok(None);
        };
        let plan = plan::plan(&endpoints, &slices, self.limit);
        self.tell(&endpoints, &plan);
        self.writer.write(key, plan.changes).await?;
        Ok(None)
    }
}
