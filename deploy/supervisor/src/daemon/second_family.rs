//! How the second IP family that one server was given reaches all other machines: the server writes its ranges into an
//! annotation of the default ServiceCIDR, which no node and no tenant may change, and the supervisors read it there.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_cli::{in_time, retry, say};
use keelson_client::{Client, Patch, Resource};
use serde_json::json;

use crate::api;
use crate::cluster::{Cluster, Ranges};

const ANNOTATION: &str = "keelson.dev/ranges";
const DEFAULT: &str = "kubernetes";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The leading controllers may be those of another server, which has to follow first.
const ALLOCATION: Duration = Duration::from_secs(60);

fn service_cidrs() -> Resource {
    Resource::new("networking.k8s.io", "v1", "servicecidrs")
}

/// A server's part. A failure is a warning: the machine itself is up.
pub async fn publish(client: &Client, cluster: &Cluster) {
    if cluster.ranges.pods.second.is_none() {
        return;
    }
    let ranges = serde_json::to_string(&cluster.ranges).expect("ranges are always JSON");
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { ANNOTATION: ranges } } }));
    let objects = client.dynamic(&service_cidrs(), "");
    let tell = async || in_time("tell the other machines the ranges", TIMEOUT, objects.patch(DEFAULT, &patch)).await;
    // A new cluster's API server makes the object while it serves already.
    if let Err(error) = retry(TIMEOUT, TIMEOUT / 50, tell).await {
        return say!("Warning: {error}. Run `keelson up` again.");
    }
    wait_for_pod_cidrs(client, &cluster.node_names()).await;
}

/// So that a pod that is created after `keelson up` has both addresses.
async fn wait_for_pod_cidrs(client: &Client, names: &[String]) {
    let has_only_one = |node: &Node| {
        let pod_cidrs = node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_ref());
        node.metadata.name.as_ref().is_some_and(|name| names.contains(name))
            && pod_cidrs.is_some_and(|all| all.len() == 1)
    };
    let allocated = async || api::nodes(client).await.ok().filter(|nodes| !nodes.iter().any(has_only_one)).ok_or(());
    if retry(ALLOCATION, TIMEOUT / 50, allocated).await.is_err() {
        say!("Warning: this machine has no second podCIDR yet. See `keelson logs controllers` on the servers.");
    }
}

/// The cluster's ranges, if they are `own` with a second family.
pub async fn published(client: &Client, own: &Ranges) -> Option<Ranges> {
    let object = client.dynamic(&service_cidrs(), "").get(DEFAULT).await.ok()?;
    let ranges: Ranges = serde_json::from_str(object["metadata"]["annotations"][ANNOTATION].as_str()?).ok()?;
    let has_same_first = (ranges.pods.first, ranges.services.first) == (own.pods.first, own.services.first);
    (has_same_first && ranges.pods.second.is_some()).then_some(ranges)
}
