//! Settings of the network that hold for all machines. They are annotations of the default
//! ServiceCIDR.

use std::time::Duration;

use keelson_client::{Client, Patch, Resource};
use keelson_terminal::{Result, in_time, retry};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

const DEFAULT: &str = "kubernetes";
const TIMEOUT: Duration = Duration::from_secs(10);

fn service_cidrs() -> Resource {
    Resource::new("networking.k8s.io", "v1", "servicecidrs")
}

pub async fn write(client: &Client, annotation: &str, setting: &impl Serialize) -> Result<()> {
    let text = serde_json::to_string(setting).expect("settings are always JSON");
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { annotation: text } } }));
    let objects = client.dynamic(&service_cidrs(), "");
    let tell = async || {
        in_time(
            "tell the other machines of the network",
            TIMEOUT,
            objects.patch(DEFAULT, &patch),
        )
        .await
    };
    // A new cluster's API server makes the object while it serves already.
    retry(TIMEOUT, TIMEOUT / 50, tell).await.map(drop)
}

pub async fn read<Setting: DeserializeOwned>(client: &Client, annotation: &str) -> Option<Setting> {
    let object = in_time(
        "read the ServiceCIDR",
        TIMEOUT,
        client.dynamic(&service_cidrs(), "").get(DEFAULT),
    )
    .await
    .ok()?;
    serde_json::from_str(object["metadata"]["annotations"][annotation].as_str()?).ok()
}
