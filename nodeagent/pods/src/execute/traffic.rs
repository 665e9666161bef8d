//! A deleted pod serves on until no proxy sends it new connections, so that it needs no preStop
//! hook that sleeps.
//!
//! Upstream stops the containers and updates the proxies at the same time, and the connections in
//! between are refused.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service};
use keelson_client::endpoints;
use nodeagent_resources::spec::{self, Role};

use super::Job;

/// The longest that a deleted pod waits for the proxies to drop its endpoints, as when the control
/// plane is down. It never waits for more than half of its grace period.
const ENDPOINT_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra wait after the endpoints are removed, so that the last connections are accepted and a
/// virtual IP can follow the endpoints.
const SETTLE_TIME: Duration = Duration::from_millis(300);

impl Job {
    /// Waits until the proxies no longer send connections to a deleted pod that a Service selects.
    /// Runs before an app container's preStop hook. `grace` is the remaining grace period.
    pub(super) async fn await_end_of_traffic(&self, container: &str, grace: Duration) {
        let (pod, namespace) = (&self.pod, spec::namespace(&self.pod));
        // Sidecars stop after the containers that have waited.
        let stops_first = matches!(spec::find_container(pod, container), Some((_, Role::App)));
        let is_selected = || {
            self.context
                .services
                .store()
                .namespace(namespace)
                .any(|service| selects(service, pod))
        };
        if !spec::is_deleted(pod) || !stops_first || !is_selected() {
            return;
        }
        let timeout = ENDPOINT_REMOVAL_TIMEOUT.min(grace / 2);
        let wait = async {
            if endpoints::await_removal(&self.context.client, namespace, spec::uid(pod), timeout)
                .await
            {
                tokio::time::sleep(SETTLE_TIME).await;
            }
        };
        if tokio::time::timeout(timeout, wait).await.is_err() {
            let pod = spec::long_name(pod);
            tracing::info!(
                pod,
                "stopping the pod before all proxies have confirmed that they took it out"
            );
        }
    }
}

/// Returns true if the Service has a selector that matches the pod's labels.
fn selects(service: &Service, pod: &Pod) -> bool {
    let selector = service
        .spec
        .as_ref()
        .and_then(|spec| spec.selector.as_ref());
    let label = |key: &String| pod.metadata.labels.as_ref()?.get(key);
    selector.is_some_and(|selector| {
        selector
            .iter()
            .all(|(key, value)| label(key) == Some(value))
    })
}
