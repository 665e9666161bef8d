//! Checks that a node can take an image that the scheduler does not place: that of a conversion or
//! of a restore.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::shape;
use keelson_client::{Client, ListOptions};
use keelson_terminal::output::size;
use keelson_terminal::{Error, Result, in_time, retry};
use keelson_volumes::storage::sized::{Room, Shape};

use crate::requests::{POLL, TIMEOUT, retried, volumes_on};

/// An agent that has just started takes a moment to report its room.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails with `remedy` as the hint unless the node has room for this image of the volume.
pub async fn require(
    client: &Client,
    node: &str,
    volume: &str,
    image: Shape,
    remedy: &str,
) -> Result<()> {
    let unfit = |why: &str| {
        Error::new(format!("the node {node} cannot take a sized volume: {why}")).hint(remedy)
    };
    let read_room = async || {
        let found = in_time("read the node", TIMEOUT, client.all::<Node>().get(node)).await?;
        Room::of(&found.metadata.annotations)
            .ok_or_else(|| unfit("its agent is starting or of an earlier release"))
    };
    let room = retry(REPORT_TIMEOUT, POLL, read_room).await?;
    let standbys = ListOptions::labels(format!("{}={node}", keelson_volumes::standby::NODE));
    let mut present = retried("list the volumes", async || {
        client.all().list(&standbys).await
    })
    .await?
    .items;
    present.extend(volumes_on(client, node).await?);
    check(room, &present, volume, image).map_err(|why| unfit(&why))
}

fn check(room: Room, present: &[PersistentVolume], name: &str, image: Shape) -> Result<(), String> {
    let mut free = match room {
        Room::Bytes(bytes) => bytes,
        Room::Unusable(why) => return Err(why),
    };
    for (volume, shape) in present
        .iter()
        .filter_map(|volume| Some((volume, shape(volume)?)))
    {
        // A volume that has lost its data still has its room. Otherwise no volume at all could be
        // restored onto a smaller disk.
        if volume.metadata.name.as_deref() == Some(name) {
            return Ok(());
        }
        let phase = volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        let policy = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        if (phase, policy) != (Some("Released"), Some("Delete")) {
            free = free.saturating_sub(shape.image_bytes());
        }
    }
    let needed = image.image_bytes();
    if needed <= free {
        Ok(())
    } else {
        Err(format!(
            "it has room for {}, and the image needs {}",
            size(free),
            size(needed)
        ))
    }
}

#[cfg(test)]
mod tests {
    use keelson_volumes::storage::sized::Mode;
    use keelson_volumes::storage::{PROVISIONED_BY, directories};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_image_must_fit_beside_those_that_stay() {
        for (phase, name, fits) in [
            ("Bound", "new", false),
            ("Released", "new", true),
            ("Bound", "old", true),
        ] {
            let old = json!({
                "metadata": {"name": "old", "annotations": {PROVISIONED_BY: directories::PROVISIONER}},
                "spec": {"volumeMode": "Block", "local": {"path": "/"}, "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Delete"},
                "status": {"phase": phase},
            });
            let present = [serde_json::from_value(old).expect("a volume")];
            let image = Shape {
                mode: Mode::Block,
                capacity: 1 << 30,
            };
            assert_eq!(
                check(Room::Bytes(1 << 30), &present, name, image).is_ok(),
                fits,
                "{name} beside {phase}"
            );
        }
    }
}
