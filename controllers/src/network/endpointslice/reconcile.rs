//! One round for one Service: plan its slices, write them, say what became of its hints.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{ObjectKey, reference};
use keelson_formats::family::Family;
use parking_lot::Mutex;

use super::hints::Mode;
use super::plan::{self, MANAGER, Plan, View};
use super::topology::Zones;
use crate::framework::expectations::EXPIRY;
use crate::framework::{Context, Error, Reconciler};
use crate::network::backends::{self, Triggers};
use crate::network::slices::{self, SERVICE, Writer};
use crate::objects::Pod;

pub struct EndpointSlices {
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    events: EventRecorder,
    writer: Arc<Writer>,
    limit: usize,
    triggers: Triggers,
    /// The Services that have hints by topology; people are told when that changes.
    hinted: Mutex<HashSet<ObjectKey>>,
}

impl EndpointSlices {
    pub fn new(context: &Context, writer: Arc<Writer>, limit: usize) -> Self {
        Self {
            services: context.informer(),
            slices: context.informer(),
            pods: context.informer(),
            nodes: context.informer(),
            events: context.events("endpoint-slice-controller"),
            writer,
            limit,
            triggers: Triggers::default(),
            hinted: Mutex::default(),
        }
    }

    fn plan(&self, key: &ObjectKey, service: &Service) -> Plan {
        let is_ours = |slice: &Arc<EndpointSlice>| {
            slices::is_managed_by(slice, MANAGER) && slice.metadata.deletion_timestamp.is_none()
        };
        let slices: Vec<_> = self
            .slices
            .by_index(SERVICE, &key.to_string())
            .into_iter()
            .filter(is_ours)
            .collect();
        let zones = match Mode::of(service) {
            Mode::Topology => Zones::of(self.nodes.store().values().map(Arc::as_ref)),
            Mode::Anywhere | Mode::Near { .. } => None,
        };
        let pods = backends::selected(service, &self.pods.store());
        plan::plan(&View {
            service,
            triggered: self.triggers.since_last(key, service, &pods),
            pods: &pods,
            slices: &slices,
            node: &|name| self.nodes.get("", name),
            zones: zones.as_ref(),
            limit: self.limit,
        })
    }

    fn tell_of_hints(
        &self,
        key: &ObjectKey,
        service: &Service,
        topology: &[(Family, Result<(), String>)],
    ) {
        let about = reference(service);
        let message =
            |what: &str, family: Family| format!("{what}, addressType: {}", family.name());
        let disabled = |what: &str, family| {
            self.events
                .warning(&about, "TopologyAwareHintsDisabled", message(what, family));
        };
        let mut hinted = self.hinted.lock();
        if topology.is_empty() && hinted.remove(key) {
            for family in backends::families(service) {
                disabled("Topology Aware Hints has been disabled", family);
            }
        }
        for (family, outcome) in topology {
            match outcome {
                Ok(()) if hinted.insert(key.clone()) => {
                    let message = message("Topology Aware Hints has been enabled", *family);
                    self.events
                        .normal(&about, "TopologyAwareHintsEnabled", message);
                }
                Ok(()) => {}
                Err(why) => {
                    hinted.remove(key);
                    disabled(why, *family);
                }
            }
        }
    }
}

impl Reconciler for EndpointSlices {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        // The slices of a Service that is gone follow it through their owner reference.
        let Some(service) = self
            .services
            .get_key(key)
            .filter(|service| backends::selects_pods(service))
        else {
            self.writer.forget(key);
            self.triggers.forget(key);
            self.hinted.lock().remove(key);
            return Ok(None);
        };
        if service.metadata.deletion_timestamp.is_some() {
            return Ok(None);
        }
        if !self.writer.is_settled(key) {
            // What is awaited brings the Service back here, if it comes at all.
            return Ok(Some(EXPIRY));
        }
        let plan = self.plan(key, &service);
        if let Err(error) = self.writer.write(key, plan.changes).await {
            if !error.is_conflict() && !error.is_namespace_terminating() {
                let message = format!("Error updating Endpoint Slices for Service {key}: {error}");
                self.events.warning(
                    &reference(service.as_ref()),
                    "FailedToUpdateEndpointSlices",
                    message,
                );
            }
            return Err(error.into());
        }
        self.tell_of_hints(key, &service, &plan.topology);
        match plan.homeless {
            Some(pod) => Err(Error::Again(format!("the node of pod {pod} is not known"))),
            None => Ok(None),
        }
    }
}
