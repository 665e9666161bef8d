//! The DRA drivers on this node, and the removal of the ResourceSlices of those that have gone.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::resource::v1::ResourceSlice;
use keelson_client::{DeleteOptions, Error, ListOptions};
use prost::Message;
use tokio::time::Instant;

use super::{Devices, REGISTRATION_TIMEOUT, health};
use crate::plugins::client::{self, CallError};
use crate::plugins::registry::PluginInfo;

/// The preferred one first. Their messages are the same.
const SERVICES: [&str; 2] = ["v1.DRAPlugin", "v1beta1.DRAPlugin"];
/// Upstream's limit for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// A driver that is back within this time, as after its update, finds its slices as it left them.
const WIPING_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct Driver {
    registration: u64,
    name: String,
    socket: PathBuf,
    service: &'static str,
}

impl Driver {
    pub async fn call<Response: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<Response, CallError> {
        let method = format!("/k8s.io.kubelet.pkg.apis.dra.{}/{method}", self.service);
        client::call(&self.socket, &method, request, CALL_TIMEOUT).await
    }
}

/// A driver is registered until this is dropped.
pub struct Registered {
    devices: Arc<Devices>,
    driver: Driver,
    health_service: Option<&'static str>,
}

impl Registered {
    /// Returns when the driver has gone.
    pub async fn follow(self) {
        let Driver { name, socket, .. } = &self.driver;
        let health =
            self.devices
                .follow_health(name, socket, self.health_service.unwrap_or_default());
        let error = tokio::select! {
            closed = client::closed(socket) => closed.err().map(|error| error.to_string()),
            () = health, if self.health_service.is_some() => None,
        };
        tracing::warn!(driver = self.driver.name, error, "a DRA driver has gone");
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let registration = self.driver.registration;
        self.devices
            .drivers
            .send_modify(|drivers| drivers.retain(|driver| driver.registration != registration));
        self.devices.forget_health(&self.driver.name);
    }
}

impl Devices {
    pub(super) fn register_driver(
        self: &Arc<Self>,
        info: &PluginInfo,
        socket: PathBuf,
    ) -> Result<Registered, String> {
        let offered = &info.supported_versions;
        let Some(service) = SERVICES
            .into_iter()
            .find(|service| offered.iter().any(|one| one == service))
        else {
            return Err(format!(
                "none of services supported by the plugin ({offered:?}) are supported by the kubelet ({SERVICES:?})"
            ));
        };
        let driver = Driver {
            registration: self.next_registration(),
            name: info.name.clone(),
            socket,
            service,
        };
        self.drivers
            .send_modify(|drivers| drivers.push(driver.clone()));
        tracing::info!(driver = driver.name, "a DRA driver has registered");
        let health_service = health::SERVICES
            .into_iter()
            .find(|service| offered.iter().any(|one| one == service));
        Ok(Registered {
            devices: self.clone(),
            driver,
            health_service,
        })
    }

    pub(super) async fn driver(&self, name: &str) -> Result<Driver, String> {
        let newest =
            |drivers: &[Driver]| drivers.iter().rfind(|driver| driver.name == name).cloned();
        let mut drivers = self.drivers.subscribe();
        let found = tokio::time::timeout(
            REGISTRATION_TIMEOUT,
            drivers.wait_for(|all| newest(all).is_some()),
        )
        .await;
        let found = found
            .ok()
            .and_then(Result::ok)
            .and_then(|drivers| newest(&drivers));
        found.ok_or_else(|| format!("DRA driver {name} is not registered"))
    }

    /// The scheduler must not allocate devices that nobody can prepare. This runs after the agent's
    /// start and after drivers change.
    pub(super) async fn remove_stale_slices(self: Arc<Self>) {
        let mut drivers = self.drivers.subscribe();
        loop {
            // A driver that goes during this delay has its own whole delay in the next round.
            let (mut present, deadline) = (
                names(&drivers.borrow_and_update()),
                Instant::now() + WIPING_DELAY,
            );
            while let Ok(Ok(())) = tokio::time::timeout_at(deadline, drivers.changed()).await {
                present.extend(names(&drivers.borrow_and_update()));
            }
            if names(&drivers.borrow()) != present {
                drivers.mark_changed();
            }
            match self.remove_slices_except(&present).await {
                Ok(()) => drop(drivers.changed().await),
                Err(error) => {
                    tracing::warn!(%error, "cannot remove the ResourceSlices of DRA drivers that have gone")
                }
            }
        }
    }

    async fn remove_slices_except(&self, present: &BTreeSet<String>) -> Result<(), Error> {
        let (slices, of_node) = (
            self.client.all::<ResourceSlice>(),
            format!("spec.nodeName={}", self.node),
        );
        let listed = slices.list(&ListOptions::fields(&of_node)).await?.items;
        let published: BTreeSet<String> =
            listed.into_iter().map(|slice| slice.spec.driver).collect();
        for driver in published.difference(present) {
            tracing::info!(
                driver,
                "removing the ResourceSlices of a DRA driver that is not registered"
            );
            let of_driver = ListOptions::fields(format!("{of_node},spec.driver={driver}"));
            slices
                .delete_collection(&of_driver, &DeleteOptions::default())
                .await?;
        }
        Ok(())
    }
}

fn names(drivers: &[Driver]) -> BTreeSet<String> {
    drivers.iter().map(|driver| driver.name.clone()).collect()
}
