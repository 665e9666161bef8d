//! How the second IP family that one server was given reaches all other machines: the server writes
//! its ranges into an annotation of the default ServiceCIDR, which no node and no tenant may
//! change, and the supervisors read it there.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_client::Client;
use keelson_machine::api;
use keelson_machine::cluster::{Cluster, Ranges};
use keelson_terminal::{retry, say};

use super::shared_network;

const ANNOTATION: &str = "keelson.dev/ranges";
const POLL: Duration = Duration::from_millis(200);
/// The leading controllers may be those of another server, which has to follow first.
const ALLOCATION: Duration = Duration::from_secs(60);

/// A server's part. A failure is a warning: the machine itself is up.
pub async fn publish(client: &Client, cluster: &Cluster) {
    if cluster.ranges.pods.second.is_none() {
        return;
    }
    if let Err(error) = shared_network::write(client, ANNOTATION, &cluster.ranges).await {
        return say!("Warning: {error}. Run `keelson up` again.");
    }
    wait_for_pod_cidrs(client, &cluster.node_names()).await;
}

/// So that a pod that is created after `keelson up` has both addresses.
async fn wait_for_pod_cidrs(client: &Client, names: &[String]) {
    let has_only_one = |node: &Node| {
        let pod_cidrs = node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_ref());
        node.metadata
            .name
            .as_ref()
            .is_some_and(|name| names.contains(name))
            && pod_cidrs.is_some_and(|all| all.len() == 1)
    };
    let allocated = async || {
        api::nodes(client)
            .await
            .ok()
            .filter(|nodes| !nodes.iter().any(has_only_one))
            .ok_or(())
    };
    if retry(ALLOCATION, POLL, allocated).await.is_err() {
        say!(
            "Warning: this machine has no second podCIDR yet. See `keelson logs controllers` on the servers."
        );
    }
}

/// The cluster's ranges, if they are `own` with a second family.
pub async fn published(client: &Client, own: &Ranges) -> Option<Ranges> {
    let ranges: Ranges = shared_network::read(client, ANNOTATION).await?;
    let has_same_first =
        (ranges.pods.first, ranges.services.first) == (own.pods.first, own.services.first);
    (has_same_first && ranges.pods.second.is_some()).then_some(ranges)
}
