//! Publishes the cluster's CA as the only ClusterTrustBundle of the API server's signer.

use std::time::Duration;

use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Api, DeleteOptions, Error, ListOptions};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::objects::meta;

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// A bundle that somebody has changed or deleted is written again after this.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub async fn run(api: Api<ClusterTrustBundle>, mut ca: watch::Receiver<String>) {
    loop {
        let text = ca.borrow_and_update().clone();
        let interval = match publish(&api, text).await {
            Ok(()) => POLL_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "cannot publish the cluster's CA as a ClusterTrustBundle");
                if error.is_retryable() {
                    RETRY_INTERVAL
                } else {
                    POLL_INTERVAL
                }
            }
        };
        if let Ok(Err(_)) = tokio::time::timeout(interval, ca.changed()).await {
            return;
        }
    }
}

/// Writes the new bundle before it deletes the others, so that pods never find none.
async fn publish(api: &Api<ClusterTrustBundle>, ca: String) -> Result<(), Error> {
    let name = format!(
        "{}:{}",
        SIGNER.replace('/', ":"),
        hex::encode(&Sha256::digest(&ca)[..12])
    );
    let spec = ClusterTrustBundleSpec {
        signer_name: Some(SIGNER.to_owned()),
        trust_bundle: ca,
    };
    let present = api
        .list(&ListOptions::fields(format!("spec.signerName={SIGNER}")))
        .await?
        .items;
    let (mut current, others): (Vec<_>, Vec<_>) = present
        .into_iter()
        .partition(|bundle| meta::name(&bundle.metadata) == name);
    match current.pop() {
        Some(current) if current.spec == spec => {}
        Some(current) => drop(
            api.update(&name, &ClusterTrustBundle { spec, ..current })
                .await?,
        ),
        None => {
            let metadata = ObjectMeta {
                name: Some(name),
                ..Default::default()
            };
            api.create(&ClusterTrustBundle { metadata, spec }).await?;
        }
    }
    for other in others {
        api.delete(meta::name(&other.metadata), &DeleteOptions::default())
            .await?;
    }
    Ok(())
}
