//! Devices and huge pages: the pod gets its devices before its sandbox, and gives them back when
//! that has stopped.

use k8s_openapi::api::core::v1::Container;
use nodeagent_resources::devices::{AllocationError, Given};
use nodeagent_resources::{huge_pages, spec};
use nodeagent_runtime::{Extras, HugePageLimit};

use super::Job;
use crate::admission;
use crate::message::Failure;

impl Job {
    /// Allocates the pod's devices from device plugins and prepares its ResourceClaims. A rejection
    /// is final if the pod has no sandbox yet.
    pub(super) async fn provide_devices(&self) -> Result<(), Failure> {
        let devices = &self.context.devices;
        match devices.allocate(&self.pod).await {
            Ok(()) => {}
            Err(AllocationError::Rejected(cause)) if self.sandbox.is_none() => {
                let rejection = nodeagent_resources::devices::rejection(&cause);
                self.events
                    .pod_warning(&rejection.reason, &rejection.message);
                return Err(Failure {
                    retry: false,
                    ..Failure::because(&rejection.reason, rejection.message)
                });
            }
            Err(error) => {
                return Err(self.report_failure(
                    "FailedAllocateDevices",
                    format!("Failed to allocate devices: {error}"),
                ));
            }
        }
        devices.prepare(&self.pod).await.map_err(|error| {
            let message =
                format!("Failed to prepare dynamic resources: prepare dynamic resources: {error}");
            self.report_failure("FailedPrepareDynamicResources", message)
        })
    }

    pub(super) async fn release_devices(&self) -> Result<(), Failure> {
        self.context
            .devices
            .release(spec::uid(&self.pod))
            .await
            .map_err(|error| {
                self.report_failure(
                    "FailedUnprepareDynamicResources",
                    format!("Failed to unprepare dynamic resources: {error}"),
                )
            })
    }

    /// Returns what the pod's devices add to a container that is about to be created, and the
    /// container's huge page limits.
    pub(super) async fn devices_of(
        &self,
        container: &Container,
    ) -> Result<(Given, Extras), String> {
        let (given, extras) = self
            .context
            .devices
            .before_start(&self.pod, container)
            .await?;
        // A container without a limit of its own gets the pod's, or no pages at all.
        let limit = |pool: &huge_pages::Pool| HugePageLimit {
            page_size: pool.cgroup_size(),
            of_container: huge_pages::limit(container.resources.as_ref(), *pool)
                .or_else(|| huge_pages::limit(spec::spec(&self.pod).resources.as_ref(), *pool))
                .unwrap_or(0),
            of_pod: admission::requested(&self.pod, &pool.resource()),
        };
        let huge_pages = huge_pages::pools()
            .iter()
            .filter(|pool| pool.pages > 0)
            .map(limit)
            .collect();
        Ok((
            given,
            Extras {
                huge_pages,
                ..extras
            },
        ))
    }

    /// Emits a warning event for the pod, and returns the message as a failure.
    fn report_failure(&self, reason: &str, message: String) -> Failure {
        self.events.pod_warning(reason, &message);
        Failure::new(message)
    }
}
