//! Keeps an image's PersistentVolume and its claim in step with each other and with the agent's
//! reports. Pure.
//!
//! Each function returns one write at most. That write queues its object again, and so leads to the
//! next.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
};
use keelson_client::local_volumes::{shape, state_of};
use keelson_client::storage::{capacity, class_of_volume};
use keelson_volumes::image::{GROW_TO, SOURCE};
use keelson_volumes::storage::sized::OPERATION_FAILURE;
use keelson_volumes::storage::{BETA_CLASS, BETA_PROVISIONER, PROVISIONER, directories, sized};
use serde_json::json;

use super::plan::{granted, requested_shape};
use crate::objects::meta;
use crate::objects::storage::quantity;
use crate::volumes::writes::{Verb, Write};

const RESIZING: &str = "Resizing";

/// Records that the agent has created or grown the image.
pub fn follow_report(volume: &PersistentVolume) -> Option<Write> {
    let (shape, state) = (shape(volume)?, state_of(volume).image);
    let grown = state
        .report
        .grown
        .map(|grown| shape.mode.capacity_for(grown));
    if let Some(grown) = grown.filter(|grown| *grown > shape.capacity) {
        return Some(Write::patch(
            volume,
            json!({"spec": {"capacity": {"storage": quantity(grown)}}}),
        ));
    }
    let is_copied = state.source.is_some()
        && meta::annotation(&volume.metadata, directories::CREATE) == Some("false");
    is_copied.then(|| Write::annotate(volume, json!({SOURCE: null})))
}

/// Shows the volume's capacity on its claim, and asks the agent for what the claim requests beyond
/// that.
pub fn resize(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    now: Timestamp,
) -> Option<Write> {
    let status = claim
        .status
        .as_ref()
        .filter(|status| status.phase.as_deref() == Some("Bound"))?;
    let (present, wanted) = (shape(volume)?.capacity, requested_shape(claim).capacity);
    let grow_to = (wanted > present).then_some(wanted);
    let (resizing, mut conditions): (Vec<_>, Vec<_>) = status
        .conditions
        .iter()
        .flatten()
        .cloned()
        .partition(|condition| condition.type_ == RESIZING);
    // As upstream, a claim has allocatedResources from its first growth on.
    let allocated = (grow_to.is_some() || status.allocated_resources.is_some())
        .then(|| json!({"storage": quantity(wanted.max(present))}));
    if granted(claim) != Some(capacity(volume))
        || json!(allocated) != json!(status.allocated_resources)
        || resizing.is_empty() != grow_to.is_none()
    {
        conditions.extend(grow_to.map(|_| PersistentVolumeClaimCondition {
            type_: RESIZING.to_owned(),
            status: "True".to_owned(),
            last_transition_time: Some(meta::time(now)),
            ..Default::default()
        }));
        let conditions = Some(conditions).filter(|conditions| !conditions.is_empty());
        let status = json!({"capacity": {"storage": capacity(volume).to_string()}, "conditions": conditions,
            "allocatedResources": allocated});
        return Some(Write::new(claim, Verb::Status(status)));
    }
    (state_of(volume).image.grow_to != grow_to).then(|| {
        Write::annotate(
            volume,
            json!({GROW_TO: grow_to.map(|bytes| bytes.to_string())}),
        )
    })
}

/// Gives the claim of a converted volume its new class. `provisioner` is that of the claim's
/// present class.
pub fn reclassify(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    provisioner: Option<&str>,
) -> Option<Write> {
    let was_directory = [meta::annotation(&claim.metadata, PROVISIONER), provisioner]
        .contains(&Some(directories::PROVISIONER));
    was_directory.then(|| {
        let annotations = json!({PROVISIONER: sized::PROVISIONER, BETA_PROVISIONER: sized::PROVISIONER,
            BETA_CLASS: null, OPERATION_FAILURE: null});
        let spec = json!({"storageClassName": class_of_volume(volume)});
        Write::patch(claim, json!({"metadata": {"annotations": annotations}, "spec": spec}))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::fixtures::{now, object};
    use crate::volumes::fixtures::Cluster;

    fn plan(cluster: &Cluster) -> Vec<Write> {
        let (claim, volume) = (object(cluster.get("data")), object(cluster.get("pv-data")));
        let write = follow_report(&volume).or_else(|| resize(&claim, &volume, now()));
        Vec::from_iter(write.or_else(|| reclassify(&claim, &volume, None)))
    }

    #[test]
    fn a_claim_shows_more_room_only_when_the_agent_has_reported_it() {
        let mut cluster = Cluster::with_claims(&["data"]);
        for (request, grown, grow_to, shown) in [
            ("4Gi", None, Some("4294967296"), "1Gi"),
            ("3Gi", None, Some("3221225472"), "1Gi"),
            ("3Gi", Some(2u64 << 30), Some("3221225472"), "2Gi"),
            ("3Gi", Some(3 << 30), None, "3Gi"),
        ] {
            cluster.patch(
                "data",
                json!({"spec": {"resources": {"requests": {"storage": request}}}}),
            );
            cluster.annotate(
                "pv-data",
                json!({keelson_volumes::image::REPORT: {"grown": grown}}),
            );
            cluster.settle(plan);
            let status = &cluster.get("data")["status"];
            assert_eq!(cluster.annotation("pv-data", GROW_TO), grow_to);
            assert_eq!(status["capacity"]["storage"], shown);
            assert_eq!(status["allocatedResources"]["storage"], request);
            assert_eq!(
                status["conditions"][0]["type"] == RESIZING,
                grow_to.is_some()
            );
        }
    }

    #[test]
    fn the_claim_of_a_converted_volume_gets_its_class() {
        let mut cluster = Cluster::with_claims(&["data"]);
        cluster.patch("pv-data", json!({"spec": {"storageClassName": "sized"}}));
        cluster.annotate("data", json!({PROVISIONER: directories::PROVISIONER}));
        cluster.settle(plan);
        assert_eq!(cluster.get("data")["spec"]["storageClassName"], "sized");
    }
}
