//! How many volumes a node can attach may change, for example with each network interface of a
//! cloud's machine. A driver with `nodeAllocatableUpdatePeriodSeconds` is asked again at that
//! interval, and when an attachment fails for the limit (KEP-4876).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode};
use keelson_client::Patch;
use keelson_process::BoxError;
use serde_json::json;
use tokio::time::Instant;

use super::Csi;
use super::driver::Driver;

/// A change of a CSIDriver's period is noticed within this time.
const POLL: Duration = Duration::from_secs(60);
/// The API server accepts no shorter period.
const MIN_PERIOD_SECONDS: u64 = 10;

impl Csi {
    /// Keeps the limits of the registered drivers current, until the future is dropped.
    pub(super) async fn keep_limits(&self) {
        let mut changes = self.drivers.subscribe();
        loop {
            let drivers = changes.borrow_and_update().clone();
            let differ = |now: &BTreeMap<String, Arc<Driver>>| {
                now.values()
                    .map(Arc::as_ptr)
                    .ne(drivers.values().map(Arc::as_ptr))
            };
            tokio::select! {
                _ = join_all(drivers.values().map(|driver| self.keep_limit(driver))), if !drivers.is_empty() => {}
                _ = changes.wait_for(differ) => {}
            }
        }
    }

    async fn keep_limit(&self, driver: &Driver) {
        let (mut asked, mut period) = (Instant::now(), Duration::MAX);
        loop {
            if let Ok(found) = self.client.all::<CSIDriver>().find(&driver.name).await {
                let seconds =
                    found.and_then(|found| found.spec.node_allocatable_update_period_seconds);
                period = Duration::from_secs(
                    seconds
                        .map_or(u64::MAX, i64::unsigned_abs)
                        .max(MIN_PERIOD_SECONDS),
                );
            }
            if asked.elapsed() >= period {
                self.update_limit(driver).await;
                asked = Instant::now();
            }
            tokio::time::sleep(period.saturating_sub(asked.elapsed()).min(POLL)).await;
        }
    }

    /// Asks the driver for its limit, and writes that to the CSINode. After a failure the last
    /// limit stays.
    pub(super) async fn update_limit(&self, driver: &Driver) {
        let updated = async {
            driver.ask_for_limit().await?;
            let allocatable = driver.max_volumes().map(|count| json!({"count": count}));
            let patch =
                json!({"spec": {"drivers": [{"name": driver.name, "allocatable": allocatable}]}});
            self.client
                .all::<CSINode>()
                .patch(&self.node, &Patch::Strategic(patch))
                .await
                .map_err(BoxError::from)
        };
        if let Err(error) = updated.await {
            tracing::warn!(driver = driver.name, %error, "cannot update how many volumes the node can attach");
        }
    }
}
