//! ImagePolicyWebhook: another server is sent an ImageReview for every pod, and says whether its
//! images may run.
//!
//! Ephemeral containers are reviewed (CVE-2023-2727), and unlike upstream also the images that a
//! pod mounts as volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::expiring::Expiring;
use apiserver_outbound::ConfiguredWebhook;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use bytes::Bytes;
use keelson_objects::status::StatusError;
use keelson_process::BoxError;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::configuration::Configuration;
use super::{EPHEMERAL_CONTAINERS, annotate, forbidden, is_pod_write};

const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io";
/// For all attempts together.
const TIMEOUT: Duration = Duration::from_secs(30);
const CACHE_CAPACITY: usize = 1024;

pub struct ImagePolicyWebhook {
    server: ConfiguredWebhook,
    allow_ttl: Duration,
    deny_ttl: Duration,
    fails_open: bool,
    /// The cached responses, keyed by the digest of the ImageReview.
    responses: Expiring<[u8; 32], Arc<Status>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct File {
    image_policy: Settings,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Settings {
    kube_config_file: PathBuf,
    /// How long an approval is cached, in seconds. `deny_ttl` is the same for a denial.
    #[serde(default, rename = "allowTTL")]
    allow_ttl: i64,
    #[serde(default, rename = "denyTTL")]
    deny_ttl: i64,
    /// The back-off before a retry, in milliseconds.
    #[serde(default)]
    retry_backoff: i64,
    #[serde(default)]
    default_allow: bool,
}

#[derive(Deserialize)]
struct Response {
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    allowed: Option<bool>,
    reason: Option<String>,
    audit_annotations: Option<BTreeMap<String, String>>,
}

impl ImagePolicyWebhook {
    pub(super) fn new(configuration: Option<&Configuration>) -> Result<ImagePolicyWebhook, String> {
        let configuration = configuration
            .ok_or("the plugin needs a configuration with imagePolicy.kubeConfigFile")?;
        let settings = configuration.parse::<File>()?.image_policy;
        let amount = |field: &str, given: i64, default: u64, most: i64| match given {
            -1 => Ok(0),
            0 => Ok(default),
            _ if (1..=most).contains(&given) => Ok(given.unsigned_abs()),
            _ => Err(format!(
                "imagePolicy.{field}: must be between 1 and {most}, or -1 for none"
            )),
        };
        let pause = Duration::from_millis(amount(
            "retryBackoff",
            settings.retry_backoff,
            500,
            300_000,
        )?);
        let server =
            ConfiguredWebhook::from_kubeconfig(&configuration.resolve(&settings.kube_config_file));
        Ok(ImagePolicyWebhook {
            server: server
                .map_err(|error| error.to_string())?
                .with_first_pause(pause),
            allow_ttl: Duration::from_secs(amount("allowTTL", settings.allow_ttl, 300, 1800)?),
            deny_ttl: Duration::from_secs(amount("denyTTL", settings.deny_ttl, 30, 1800)?),
            fails_open: settings.default_allow,
            responses: Expiring::new(CACHE_CAPACITY),
        })
    }

    async fn ask(&self, review: Bytes) -> Result<Arc<Status>, BoxError> {
        let key: [u8; 32] = Sha256::digest(&review).into();
        if let Some(status) = self.responses.get(&key) {
            return Ok(status);
        }
        let response: Response = serde_json::from_slice(&self.server.post(review, TIMEOUT).await?)
            .map_err(|error| format!("the webhook's response is not an ImageReview: {error}"))?;
        let status = Arc::new(response.status);
        let time_to_live = if status.allowed == Some(true) {
            self.allow_ttl
        } else {
            self.deny_ttl
        };
        self.responses.insert(key, status.clone(), time_to_live);
        Ok(status)
    }
}

#[async_trait]
impl Plugin for ImagePolicyWebhook {
    fn name(&self) -> &'static str {
        "ImagePolicyWebhook"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod_write(operation, kind) && matches!(subresource, "" | EPHEMERAL_CONTAINERS)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let status = match self.ask(review(attributes).to_string().into()).await {
            Ok(status) => status,
            Err(error) if self.fails_open => {
                tracing::warn!(
                    error,
                    "the image policy webhook failed, and defaultAllow admits the pod"
                );
                annotate(AUDIT_PREFIX, "failed-open", || "true".to_owned());
                return Ok(());
            }
            Err(error) => return Err(forbidden(attributes, error)),
        };
        for (key, value) in status.audit_annotations.iter().flatten() {
            annotate(AUDIT_PREFIX, key, || value.clone());
        }
        match (status.allowed, status.reason.as_deref().unwrap_or_default()) {
            (Some(true), _) => Ok(()),
            (_, "") => Err(forbidden(
                attributes,
                "one or more images rejected by webhook backend",
            )),
            (_, why) => Err(forbidden(
                attributes,
                format!("image policy webhook backend denied one or more images: {why}"),
            )),
        }
    }
}

fn review(attributes: &Attributes<'_>) -> Value {
    let pod = attributes.object.sub("spec");
    let of = |list| {
        pod.items(list)
            .iter()
            .map(|container| container.sub("image"))
    };
    let mounted = pod
        .items("volumes")
        .iter()
        .map(|volume| volume.at(&["image", "reference"]));
    let images: Vec<&Value> = match attributes.subresource {
        EPHEMERAL_CONTAINERS => of("ephemeralContainers").collect(),
        _ => of("containers")
            .chain(of("initContainers"))
            .chain(mounted.filter(|image| image.is_string()))
            .collect(),
    };
    let containers: Vec<Value> = images
        .into_iter()
        .map(|image| json!({ "image": image }))
        .collect();
    let mut spec = json!({ "containers": containers, "namespace": attributes.namespace });
    for (key, value) in attributes.object.sub("metadata").entries("annotations") {
        if key.contains(".image-policy.k8s.io/") {
            spec.object("annotations").put(key, value);
        }
    }
    json!({
        "kind": "ImageReview", "apiVersion": "imagepolicy.k8s.io/v1alpha1", "metadata": {}, "spec": spec,
        "status": { "allowed": false },
    })
}
