//! Restores a namespace: first its data into new volumes, and then its objects.

use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use keelson_cli::history::fill_namespace;
use keelson_cli::{Error, Result, output, remote, say};
use keelson_client::Patch;
use keelson_objects::meta;
use keelson_objects::storage::backups::RESTORING;
use keelson_supervisor::backup::verify;
use keelson_supervisor::backup::volumes::Contents;
use keelson_supervisor::cluster::Layout;
use serde_json::{Value, json};

use super::target::{Target, request};
use super::{plan, pushed};

pub async fn restore(target: &Target<'_>, backup: &Layout, contents: &Contents, original: &str) -> Result<()> {
    let name = target.options.new_name.as_deref().unwrap_or(original);
    let mut objects = verify::objects_of_namespace(backup, original)?;
    let own = objects.iter().position(|object| meta::namespace(object).is_empty());
    let earlier = objects.remove(own.ok_or_else(|| Error::new(format!("the backup has no namespace {original}")))?);
    let records = Vec::from_iter(contents.records.iter().filter(|record| record.namespace() == original));
    records.iter().try_for_each(|record| target.options.snapshot_of(record).map(drop))?;
    let uid = create(target, &earlier, name).await?;
    pushed::restore_of_namespace(target, contents, original, name).await?;

    let mut volumes = Vec::new();
    for object in objects
        .iter_mut()
        .filter(|it| meta::kind(it) == "PersistentVolumeClaim" && meta::deletion_timestamp(it).is_none())
    {
        let Some(earlier_volume) = object["spec"]["volumeName"].as_str() else { continue };
        let Some(record) = records.iter().find(|record| record.volume_name() == earlier_volume) else {
            // It goes on naming its earlier volume, so no pod starts on an empty one.
            let claim = meta::name(object);
            output::warn(format_args!(
                "Warning: the backup has no data of the claim {claim}, which stays Pending until you create it anew"
            ));
            continue;
        };
        let mut claim = record.claim.clone();
        claim.metadata.namespace = Some(name.to_owned());
        let (volume, agent) = target.reserve(&claim, record, target.home(earlier_volume, record)).await?;
        target.fill(&agent, &volume, record).await?;
        object["spec"]["volumeName"] = plan::name(&volume.metadata).into();
        volumes.push((plan::name(&volume.metadata).to_owned(), record.claim_name()));
    }
    let as_admin =
        remote::Options { kubeconfig: Some(target.layout.kubeconfig("admin")), ..remote::Options::default() };
    // One object that is refused does not keep the others from their data.
    let filled = fill_namespace(&as_admin, original, name, objects).await;
    for (volume, claim) in &volumes {
        if let Some(claim) =
            request("read a claim", target.client.namespaced::<PersistentVolumeClaim>(name).find(claim)).await?
        {
            target.bind(volume, &claim, &uid).await?;
        }
    }
    filled?;
    let finished = Patch::Merge(json!({"metadata": {"annotations": {RESTORING: null}}}));
    request("annotate the namespace", target.client.all::<Namespace>().patch(name, &finished)).await?;
    for (volume, _) in &volumes {
        target.set_restoring(volume, false).await?;
    }
    say!("Restored the namespace {name}.");
    Ok(())
}

/// Returns its UID. It may exist only if the same restore has begun it.
async fn create(target: &Target<'_>, earlier: &Value, name: &str) -> Result<String> {
    // Whoever else creates a namespace of that name cannot guess the UID, and so cannot have the Secrets put there.
    let (namespaces, mark) = (target.client.all::<Namespace>(), format!("{} of {}", meta::uid(earlier), target.backup));
    let namespace = match request("read the namespace", namespaces.find(name)).await? {
        Some(found) if plan::annotation(&found.metadata, RESTORING) == Some(&mark) => found,
        Some(_) => {
            return Err(
                Error::new(format!("the namespace {name} exists")).hint("give another name with --as, or delete it")
            );
        }
        None => {
            let metadata = serde_json::from_value(earlier["metadata"].clone());
            let mut metadata =
                plan::inherited(metadata.map_err(|error| Error::tried("read the backup's namespace", error))?);
            metadata.name = Some(name.to_owned());
            metadata.annotations.get_or_insert_default().insert(RESTORING.to_owned(), mark);
            request("create the namespace", namespaces.create(&Namespace { metadata, ..Namespace::default() })).await?
        }
    };
    Ok(namespace.metadata.uid.unwrap_or_default())
}
