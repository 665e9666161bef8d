//! Restores a namespace: first its data into new volumes, and then its objects.

use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_cli::history::fill_namespace;
use keelson_client::{Patch, annotation};
use keelson_machine::cluster::Layout;
use keelson_objects::meta;
use keelson_terminal::{Error, Result, output, say};
use keelson_volumes::storage::backups::RESTORING;
use serde_json::json;

use super::reservation::Reservation;
use super::target::{Target, request};
use super::{plan, pushed};
use crate::verify;
use crate::volumes::Contents;

pub async fn restore(
    target: &Target<'_>,
    backup: &Layout,
    contents: &Contents,
    original: &str,
) -> Result<()> {
    let name = target.options.new_name.as_deref().unwrap_or(original);
    let mut objects = verify::objects_of_namespace(backup, original)?;
    let own = objects
        .iter()
        .position(|object| meta::namespace(object).is_empty());
    let earlier = objects
        .remove(own.ok_or_else(|| Error::new(format!("the backup has no namespace {original}")))?);
    let records = Vec::from_iter(
        contents
            .records
            .iter()
            .filter(|record| record.namespace() == original),
    );
    records
        .iter()
        .try_for_each(|record| target.options.copy_in(record).map(drop))?;
    // Whoever else creates a namespace of that name cannot guess the UID, and so cannot have the
    // Secrets put there.
    let mark = format!("{} of {}", meta::uid(&earlier), target.backup);
    let begun = find_begun(target, name, &mark).await?;

    let mut volumes = Vec::new();
    for object in objects.iter_mut().filter(|it| {
        meta::kind(it) == "PersistentVolumeClaim" && meta::deletion_timestamp(it).is_none()
    }) {
        let Some(earlier_volume) = object["spec"]["volumeName"].as_str() else {
            continue;
        };
        let Some(record) = records
            .iter()
            .find(|record| record.volume_name() == earlier_volume)
        else {
            // It goes on naming its earlier volume, so no pod starts on an empty one.
            // A copy names a volume that does not exist, since the original's may be free to bind.
            if name != original {
                object["spec"]["volumeName"] = format!("not-copied-{earlier_volume}").into();
            }
            let claim = meta::name(object);
            output::warn(format_args!(
                "Warning: the backup has no data of the claim {claim}, which stays Pending until you create it anew"
            ));
            continue;
        };
        let mut claim = record.claim.clone();
        claim.metadata.namespace = Some(name.to_owned());
        let volume = Reservation::plan(
            target,
            &claim,
            record,
            target.home(earlier_volume, record),
            &volumes,
        )
        .await?;
        object["spec"]["volumeName"] = volume.name().into();
        volumes.push(volume);
    }

    let earlier: ObjectMeta = serde_json::from_value(earlier["metadata"].clone())
        .map_err(|error| Error::tried("read the backup's namespace", error))?;
    let namespace = if let Some(begun) = begun {
        begun
    } else {
        create(target, &earlier, name, mark).await?
    };
    let (uid, namespaces) = (
        namespace.metadata.uid.unwrap_or_default(),
        target.client.all::<Namespace>(),
    );
    request(
        "restore the namespace's field managers",
        namespaces.patch(name, &plan::managers_back(&earlier)),
    )
    .await?;
    pushed::restore_of_namespace(target, contents, original, name).await?;
    for volume in &volumes {
        volume.create(target).await?;
        volume.fill(target).await?;
    }
    let as_admin = keelson_remote::Options {
        kubeconfig: Some(target.layout.kubeconfig("admin")),
        ..keelson_remote::Options::default()
    };
    // One object that is refused does not keep the others from their data.
    let filled = fill_namespace(&as_admin, original, name, objects).await;
    let claims = target.client.namespaced::<PersistentVolumeClaim>(name);
    for volume in &volumes {
        if let Some(claim) =
            request("read a claim", claims.find(volume.record.claim_name())).await?
        {
            target.bind(volume.name(), &claim, &uid).await?;
        }
    }
    filled?;
    let finished = Patch::Merge(json!({"metadata": {"annotations": {RESTORING: null}}}));
    request("annotate the namespace", namespaces.patch(name, &finished)).await?;
    for volume in &volumes {
        target.set_restoring(volume.name(), false).await?;
    }
    say!("Restored the namespace {name}.");
    if name != original {
        say!(
            "It is stopped, and admits no pod. When nothing in it leads to the original any more, start it:\n"
        );
        say!("    sudo keelson restore --start {name}\n");
    }
    Ok(())
}

/// Returns the namespace if it exists, which it may only if the same restore has begun it.
async fn find_begun(target: &Target<'_>, name: &str, mark: &str) -> Result<Option<Namespace>> {
    match request(
        "read the namespace",
        target.client.all::<Namespace>().find(name),
    )
    .await?
    {
        Some(found) if annotation(&found.metadata, RESTORING) != Some(mark) => {
            Err(Error::new(format!("the namespace {name} exists"))
                .hint("give another name with --as, or delete it"))
        }
        found => Ok(found),
    }
}

async fn create(
    target: &Target<'_>,
    earlier: &ObjectMeta,
    name: &str,
    mark: String,
) -> Result<Namespace> {
    let mut metadata = ObjectMeta {
        name: Some(name.to_owned()),
        ..plan::inherited(earlier.clone())
    };
    metadata
        .annotations
        .get_or_insert_default()
        .insert(RESTORING.to_owned(), mark);
    let namespace = Namespace {
        metadata,
        ..Namespace::default()
    };
    request(
        "create the namespace",
        target.client.all::<Namespace>().create(&namespace),
    )
    .await
}
