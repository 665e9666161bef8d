//! What a rollback and a conversion have in common: each is an
//! [operation](keelson_volumes::image::Operation), for which the claim's pods must end.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use keelson_client::local_volumes::{annotation_patch, state_of};
use keelson_client::{Client, ObjectKey, Patch};
use keelson_machine::requests::{POLL, TIMEOUT};
use keelson_terminal::{Error, Result, in_time, say};
use keelson_volumes::image::Action;
use keelson_volumes::storage::sized::ROLL_BACK_TO;
use keelson_volumes::{Activity, Phase, State};
use serde_json::Value;

use super::claims::{Bound, is_scheduled, require_replaceable, unfinished_pods};
use super::moves::claims_of;

/// Returns what the volume's present operation does.
pub fn under_way(bound: &Bound) -> Option<Action> {
    state_of(&bound.volume)
        .image
        .operation
        .map(|operation| operation.action)
}

/// Fails if the activity cannot begin now or, without `force`, if a pod would not come back.
pub async fn check(client: &Client, bound: &Bound, activity: Activity, force: bool) -> Result<()> {
    let key = &bound.key;
    if bound
        .claim
        .metadata
        .owner_references
        .iter()
        .flatten()
        .any(|owner| owner.kind == "Pod")
    {
        return Err(Error::new(format!(
            "{key} is an ephemeral volume, and would end with its pod"
        )));
    }
    let requested = bound
        .claim_annotation(ROLL_BACK_TO)
        .map(|_| State::Busy(Activity::RollBack, Phase::Requested));
    if let Some(state) = state_of(&bound.volume)
        .may_begin(activity)
        .err()
        .or(requested)
    {
        return Err(Error::new(format!("{key} is {state}"))
            .hint("wait until `keelson volumes` shows it as Bound"));
    }
    if force {
        Ok(())
    } else {
        pods_using(client, key)
            .await?
            .iter()
            .try_for_each(require_replaceable)
    }
}

/// Sets annotations of the claim, unless it has changed since it was read. Null removes one.
pub async fn annotate_claim(client: &Client, bound: &Bound, annotations: Value) -> Result<()> {
    let patch = Patch::Merge(annotation_patch(
        bound.claim.metadata.resource_version.as_deref(),
        annotations,
    ));
    let claims = client.namespaced::<PersistentVolumeClaim>(&bound.key.namespace);
    in_time(
        "annotate the claim",
        TIMEOUT,
        claims.patch(&bound.key.name, &patch),
    )
    .await
    .map(drop)
}

/// Prints the progress until the volume has no operation and `has_ended` holds. Returns the objects
/// as they are then.
pub async fn follow(
    client: &Client,
    key: &ObjectKey,
    has_ended: impl Fn(&Bound) -> bool,
) -> Result<Bound> {
    say!("It goes on if you interrupt this command, and the claim's events say what it waits for.");
    let mut shown = String::new();
    loop {
        tokio::time::sleep(POLL).await;
        let bound = Bound::read(client, key).await?;
        if under_way(&bound).is_none() && has_ended(&bound) {
            // The claim was read before the volume, and may have got its failure in between.
            return Bound::read(client, key).await;
        }
        let state = state_of(&bound.volume).image;
        let pods = Vec::from_iter(
            pods_using(client, key)
                .await?
                .into_iter()
                .filter_map(|pod| pod.metadata.name),
        );
        let progress = if state.operation.is_none() || state.outcome().is_some() {
            "waiting for the controller".to_owned()
        } else if pods.is_empty() {
            "waiting for its node to copy the data".to_owned()
        } else {
            format!("waiting for the end of pod {}", pods.join(", "))
        };
        if progress != shown {
            say!("  volume {key}: {progress}");
            shown = progress;
        }
    }
}

async fn pods_using(client: &Client, claim: &ObjectKey) -> Result<Vec<Pod>> {
    let mut pods = unfinished_pods(client, &claim.namespace).await?;
    pods.retain(|pod| is_scheduled(pod) && claims_of(pod).contains(&claim.to_string()));
    Ok(pods)
}
