//! How the second IP family that one server was given reaches all other machines: the server writes its ranges into an
//! annotation of the default ServiceCIDR, which no node and no tenant may change, and the supervisors read it there.

use std::time::Duration;

use keelson_client::{Client, Patch, Resource};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::error::in_time;
use crate::output::say;
use crate::ranges::Ranges;

const ANNOTATION: &str = "keelson.dev/ranges";
const DEFAULT: &str = "kubernetes";
const TIMEOUT: Duration = Duration::from_secs(10);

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
    let (objects, begun) = (client.dynamic(&service_cidrs(), ""), Instant::now());
    // A new cluster's API server makes the object while it serves already.
    while let Err(error) = in_time("tell the other machines the ranges", TIMEOUT, objects.patch(DEFAULT, &patch)).await
    {
        if begun.elapsed() > TIMEOUT {
            return say!("Warning: {error}. Run `keelson up` again.");
        }
        sleep(TIMEOUT / 50).await;
    }
}

/// The cluster's ranges, if they are `own` with a second family.
pub async fn published(client: &Client, own: &Ranges) -> Option<Ranges> {
    let object = client.dynamic(&service_cidrs(), "").get(DEFAULT).await.ok()?;
    let ranges: Ranges = serde_json::from_str(object["metadata"]["annotations"][ANNOTATION].as_str()?).ok()?;
    let has_same_first = (ranges.pods.first, ranges.services.first) == (own.pods.first, own.services.first);
    (has_same_first && ranges.pods.second.is_some()).then_some(ranges)
}
