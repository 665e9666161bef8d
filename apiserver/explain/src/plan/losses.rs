//! Reports the data that goes with a claim, a snapshot or a pod.

use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_volumes::storage::{kept, sized, snapshots};
use serde_json::Value;

use super::effects::Type;
use super::world::World;
use crate::model::non_empty;
use crate::objects::{CLAIMS, Ref, VOLUMES, listed};
use crate::view::Lookup;

pub fn report_scratch(world: &mut World, pod: &Value) {
    let empty_dirs = pod
        .sub("spec")
        .items("volumes")
        .iter()
        .filter(|volume| volume.present("emptyDir"));
    let volumes = listed(empty_dirs.map(|volume| volume.text("name")));
    if !volumes.is_empty() {
        world.report_pod(Type::DataLost, pod, "", format!("its emptyDir {volumes}"));
    }
}

/// The garbage collector deletes the claims of a pod's generic ephemeral volumes with the pod.
pub fn report_ephemeral_claims(world: &mut World, pod: &Value) {
    for volume in pod
        .sub("spec")
        .items("volumes")
        .iter()
        .filter(|volume| volume.present("ephemeral"))
    {
        let name = volume.text("name");
        match world.view.get(
            CLAIMS,
            meta::namespace(pod),
            &format!("{}-{name}", meta::name(pod)),
        ) {
            Lookup::Found(claim) => report_volume(world, &claim),
            Lookup::Hidden => {
                world.report_ref(
                    Type::DataLost,
                    Ref::of(pod),
                    format!("its ephemeral volume {name}"),
                );
            }
            Lookup::Missing => {}
        }
    }
}

pub fn report_snapshot(world: &mut World, snapshot: &Value) {
    let Some(name) = non_empty(
        snapshot
            .sub("status")
            .text("boundVolumeSnapshotContentName"),
    ) else {
        return;
    };
    match world
        .view
        .get((snapshots::GROUP, "volumesnapshotcontents"), "", name)
    {
        Lookup::Found(content) => report_snapshot_data(world, snapshot, &content),
        Lookup::Hidden => world.report(
            Type::DataLost,
            snapshot,
            "unless its content has the deletion policy Retain",
        ),
        Lookup::Missing => {}
    }
}

pub fn report_snapshot_data(world: &mut World, object: &Value, content: &Value) {
    let policy = content.sub("spec").text("deletionPolicy");
    let mut message = format!("a snapshot with the deletion policy {policy}");
    if policy != "Retain" && content.sub("spec").text("driver") == sized::PROVISIONER {
        message += "; keelson volume recover brings its data back for up to a day";
    }
    world.report(
        if policy == "Retain" {
            Type::Stays
        } else {
            Type::DataLost
        },
        object,
        message,
    );
}

pub fn report_volume(world: &mut World, claim: &Value) {
    let Some(name) = non_empty(claim.sub("spec").text("volumeName")) else {
        return;
    };
    match world.view.get(VOLUMES, "", name) {
        Lookup::Found(volume) => {
            let policy = volume.sub("spec").text("persistentVolumeReclaimPolicy");
            let size = volume.at(&["spec", "capacity"]).text("storage");
            let mut message = format!(
                "{size} of {}, with the reclaim policy {policy}",
                Ref::of(claim)
            );
            if let Some(period) =
                meta::annotation(&volume, kept::KEEP_DELETED).filter(|_| kept::is_kept(&volume))
            {
                message += &format!("; keelson undelete brings it back for up to {period}");
            }
            world.report(
                if policy == "Retain" {
                    Type::Stays
                } else {
                    Type::DataLost
                },
                &volume,
                message,
            );
        }
        Lookup::Hidden => world.report(
            Type::DataLost,
            claim,
            "its data goes too, unless its volume has the reclaim policy Retain",
        ),
        Lookup::Missing => {}
    }
}
