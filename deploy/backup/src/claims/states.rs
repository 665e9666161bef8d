//! The states of all claims, for the commands that run on a server.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use keelson_client::ListOptions;
use keelson_client::storage::claim_of;
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Result, in_time};
use keelson_volumes::backups::ClaimReport;
use serde_json::json;

/// Returns the state of each claim, as it is recorded.
pub async fn states(layout: &Layout, timeout: Duration) -> Result<Vec<ClaimReport>> {
    let (client, all) = (api::client(layout)?, ListOptions::default());
    let (claims, volumes, namespaces) = (
        client.all::<PersistentVolumeClaim>(),
        client.all::<PersistentVolume>(),
        client.all::<Namespace>(),
    );
    let listed =
        async { tokio::try_join!(claims.list(&all), volumes.list(&all), namespaces.list(&all)) };
    let (claims, volumes, namespaces) = in_time("list the claims", timeout, listed).await?;
    // Only these fields are converted, because a conversion of the whole objects would compile a
    // second codec for them.
    let claims = Vec::from_iter(claims.items.iter().map(|claim| {
        let volume = claim
            .spec
            .as_ref()
            .and_then(|spec| spec.volume_name.as_ref());
        json!({ "metadata": claim.metadata, "spec": { "volumeName": volume } })
    }));
    let volumes = Vec::from_iter(volumes.items.iter().map(|volume| {
        let claim = claim_of(volume).and_then(|claim| claim.uid.as_ref());
        json!({ "metadata": volume.metadata, "spec": { "claimRef": { "uid": claim } } })
    }));
    let namespaces = Vec::from_iter(
        namespaces
            .items
            .iter()
            .map(|it| json!({ "metadata": it.metadata })),
    );
    Ok(ClaimReport::of_all(
        &claims,
        &volumes,
        &namespaces,
        Timestamp::now(),
    ))
}
