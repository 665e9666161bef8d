//! The health of claimed devices, which DRA drivers report in a stream and a pod's status shows
//! (KEP-4680). It is kept in memory only: drivers report again to an agent that has restarted.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Container, ResourceHealth, ResourceStatus};
use prost::Message;

use super::Devices;
use super::record::Record;
use crate::plugins::client::{CallError, Responses};

/// The preferred one comes first. Their messages are the same.
pub const SERVICES: [&str; 2] = ["v1.DRAResourceHealth", "v1alpha1.DRAResourceHealth"];
/// A report counts for this long unless it names another time.
const DEFAULT_TIMEOUT_SECONDS: u64 = 30;
/// Old reports are dropped, and a stream that has ended is opened again, at this interval.
const PERIOD: Duration = Duration::from_secs(5);
const MAX_DEVICES: usize = 16_384;
/// The API's limit for a message. Longer names of pools and devices are invalid too.
const MAX_TEXT_BYTES: usize = 1024;

#[derive(Message)]
struct Response {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<Report>,
}

#[derive(Message)]
struct Report {
    #[prost(message, required, tag = "1")]
    device: DeviceId,
    #[prost(int32, tag = "2")]
    health: i32,
    #[prost(int64, tag = "4")]
    timeout_seconds: i64,
    #[prost(string, tag = "5")]
    message: String,
}

#[derive(Message)]
struct DeviceId {
    #[prost(string, tag = "1")]
    pool: String,
    #[prost(string, tag = "2")]
    name: String,
}

/// The reports that still count, with the time of their arrival, by `driver/pool/device`.
#[derive(Default)]
pub struct Reports(BTreeMap<String, (Report, Instant)>);

impl Reports {
    /// Adds new reports and drops those that have timed out. Returns true if the health of any
    /// device has changed.
    fn update(&mut self, driver: &str, reports: Vec<Report>, now: Instant) -> bool {
        let mut is_changed = false;
        for mut report in reports {
            let id = format!("{driver}/{}/{}", report.device.pool, report.device.name);
            report.message =
                report.message[..report.message.floor_char_boundary(MAX_TEXT_BYTES)].to_owned();
            let known = self
                .0
                .get(&id)
                .map(|(known, _)| (known.health, &known.message));
            if id.len() <= MAX_TEXT_BYTES && (known.is_some() || self.0.len() < MAX_DEVICES) {
                is_changed |= known != Some((report.health, &report.message));
                self.0.insert(id, (report, now));
            }
        }
        let before = self.0.len();
        self.0.retain(|_, (report, arrived)| {
            let timeout = u64::try_from(report.timeout_seconds)
                .ok()
                .filter(|seconds| *seconds > 0);
            now.duration_since(*arrived).as_secs() < timeout.unwrap_or(DEFAULT_TIMEOUT_SECONDS)
        });
        is_changed || self.0.len() < before
    }

    fn show(&self, id: &str, resource_id: &str) -> ResourceHealth {
        let report = self.0.get(id).map(|(report, _)| report);
        let health = match report.map(|report| report.health) {
            Some(1) => "Healthy",
            Some(2) => "Unhealthy",
            _ => "Unknown",
        };
        let message = report
            .map(|report| report.message.clone())
            .filter(|message| !message.is_empty());
        ResourceHealth {
            resource_id: resource_id.to_owned(),
            health: Some(health.to_owned()),
            message,
        }
    }
}

impl Devices {
    /// Follows a driver's reports until the future is dropped.
    pub(super) async fn follow_health(&self, driver: &str, socket: &Path, service: &str) {
        loop {
            let error = self.read_health(driver, socket, service).await.err();
            self.forget_health(driver);
            if error
                .as_ref()
                .is_some_and(|error| error.code == tonic::Code::Unimplemented)
            {
                return std::future::pending().await;
            }
            tracing::debug!(
                driver,
                ?error,
                "a DRA driver has stopped reporting the health of its devices"
            );
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn read_health(
        &self,
        driver: &str,
        socket: &Path,
        service: &str,
    ) -> Result<(), CallError> {
        let mut stream = Responses::of(socket, &format!("/{service}/NodeWatchResources")).await?;
        let silence = |_| Ok(Some(Response::default()));
        while let Some(response) = tokio::time::timeout(PERIOD, stream.next())
            .await
            .unwrap_or_else(silence)?
        {
            if self
                .reports
                .lock()
                .update(driver, response.devices, Instant::now())
            {
                self.announce_health();
            }
        }
        Ok(())
    }

    pub(super) fn forget_health(&self, driver: &str) {
        if self
            .reports
            .lock()
            .0
            .extract_if(.., |id, _| id.split('/').next() == Some(driver))
            .count()
            > 0
        {
            self.announce_health();
        }
    }

    /// Returns an entry of `allocatedResourcesStatus` for each of the container's
    /// `resources.claims`.
    pub(super) fn health_of_claims(
        &self,
        record: &Record,
        container: &Container,
    ) -> Vec<ResourceStatus> {
        let (reports, mut statuses) = (self.reports.lock(), Vec::new());
        for used in container
            .resources
            .iter()
            .flat_map(|resources| resources.claims.iter().flatten())
        {
            let request = used.request.as_deref().unwrap_or_default();
            let mut resources = BTreeMap::new();
            let claims = record
                .claims
                .iter()
                .filter(|claim| claim.entry == used.name);
            for (driver, devices) in claims.flat_map(|claim| &claim.drivers) {
                for device in devices.iter().filter(|device| device.serves(request)) {
                    let id = format!("{driver}/{}/{}", device.pool, device.device);
                    let shown_as = device.cdi_devices.first().unwrap_or(&id);
                    resources
                        .entry(shown_as.clone())
                        .or_insert_with(|| reports.show(&id, shown_as));
                }
            }
            if !resources.is_empty() {
                let name = format!("claim:{}/{request}", used.name)
                    .trim_end_matches('/')
                    .to_owned();
                statuses.push(ResourceStatus {
                    name,
                    resources: Some(resources.into_values().collect()),
                });
            }
        }
        statuses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_counts_until_its_timeout() {
        let (mut reports, start) = (Reports::default(), Instant::now());
        for (second, health, is_changed, shown) in [
            (0, Some(1), true, "Healthy"),
            (20, Some(1), false, "Healthy"),
            (49, None, false, "Healthy"),
            (50, None, true, "Unknown"),
            (51, Some(2), true, "Unhealthy"),
        ] {
            let device = DeviceId {
                pool: "p".into(),
                name: "d".into(),
            };
            let report = health.map(|health| Report {
                device,
                health,
                timeout_seconds: -1,
                message: "€".repeat(999),
            });
            assert_eq!(
                reports.update(
                    "a",
                    Vec::from_iter(report),
                    start + Duration::from_secs(second)
                ),
                is_changed
            );
            let health = reports.show("a/p/d", "");
            assert_eq!(health.health.as_deref(), Some(shown));
            assert!(health.message.unwrap_or_default().len() <= MAX_TEXT_BYTES);
        }
    }
}
