//! Turns the directories of Rancher's local-path provisioner into Keelson's own volumes.

use std::collections::HashMap;
use std::path::{Component, Path};

use keelson_objects::meta;
use keelson_objects::value::merge_patch;
use keelson_volumes::storage;
use keelson_volumes::storage::directories::{CREATE, FS_GROUP, NODE, PROVISIONER};
use keelson_volumes::storage::{PROVISIONED_BY, kept};
use serde_json::{Value, json};

use super::Target;
use crate::import::directories::{self, Volume};
use crate::import::object::{self, Object, items, text};
use crate::import::report::{Report, some_of};

/// On an adopted PersistentVolume: the directory that it had in the old cluster.
const IMPORTED_FROM: &str = "keelson.dev/imported-from";
/// k3s's uninstaller deletes this directory.
pub const OF_K3S: &str = "/var/lib/rancher/k3s";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// A deleted claim's data is kept for as long as in the built-in classes.
const KEEP_DELETED: &str = "24h";

/// Whether the name is that of Rancher's provisioner, as its manifest or its Helm chart sets it.
fn is_local_path(provisioner: &str) -> bool {
    provisioner == "rancher.io/local-path" || provisioner.ends_with("local-path-provisioner")
}

pub fn path_of(volume: &Value) -> Option<&Path> {
    let paths = ["/spec/local/path", "/spec/hostPath/path"].map(|pointer| text(volume, pointer));
    paths
        .into_iter()
        .find(|path| !path.is_empty())
        .map(Path::new)
}

/// Reads an adopted PersistentVolume.
pub fn adopted(volume: &Value) -> Option<Volume> {
    let (old, new) = (
        meta::annotation(volume, IMPORTED_FROM)?.into(),
        path_of(volume)?.to_owned(),
    );
    Some(Volume {
        name: meta::name(volume).to_owned(),
        old,
        new,
    })
}

/// Rewrites the volumes, their classes and their claims. Returns each volume with the node that has
/// its data.
pub(super) fn adopt(
    objects: &mut [Object],
    target: &Target<'_>,
    report: &mut Report,
) -> Vec<(String, Volume)> {
    let hostname = |node| {
        (
            meta::name(node).to_owned(),
            meta::label(node, HOSTNAME)
                .unwrap_or(meta::name(node))
                .to_owned(),
        )
    };
    let hostnames: HashMap<String, String> = object::all(objects, "nodes").map(hostname).collect();
    let uid = |namespace| {
        (
            meta::name(namespace).to_owned(),
            meta::uid(namespace).to_owned(),
        )
    };
    let namespaces: HashMap<String, String> = object::all(objects, "namespaces").map(uid).collect();
    let place = |volume| Some((node_of(volume, &hostnames), path_of(volume)?.to_owned()));
    let places = Vec::from_iter(object::all(objects, "persistentvolumes").filter_map(place));
    let (mut volumes, mut titles) = (Vec::new(), Vec::new());
    for object in objects {
        if object.is("storageclasses.storage.k8s.io")
            && is_local_path(text(&object.value, "/provisioner"))
        {
            adopt_class(&mut object.value);
        } else if object.is("persistentvolumeclaims") {
            adopt_claim(&mut object.value);
        } else if object.is("persistentvolumes")
            && let Some(old) = path_of(&object.value).map(Path::to_owned)
            && (meta::annotation(&object.value, PROVISIONED_BY).is_some_and(is_local_path)
                || old.starts_with(OF_K3S))
        {
            let holder = node_of(&object.value, &hostnames);
            let overlaps = |path: &Path| path.starts_with(&old) || old.starts_with(path);
            let is_alone = places
                .iter()
                .filter(|(node, path)| *node == holder && overlaps(path))
                .count()
                == 1;
            let is_plain = old.is_absolute()
                && old.iter().count() > 2
                && !old.components().any(|it| it == Component::ParentDir);
            let Some(holder) = holder.filter(|_| is_alone && is_plain) else {
                let (title, path) = (object.title(), old.display());
                report.problems.insert(format!(
                    "{title} stays at {path}, and is not backed up: it is not one node's, or shares its directory with another."
                ));
                continue;
            };
            let node = if target.is_new_machine {
                target.node
            } else {
                holder
            };
            let name = object.name().to_owned();
            let volume = Volume {
                new: directories::folder(target.layout, node).join(&name),
                name,
                old,
            };
            let claim = ["namespace", "name"].map(|field| {
                text(&object.value["spec"]["claimRef"], &format!("/{field}")).to_owned()
            });
            adopt_volume(
                &mut object.value,
                &volume,
                node,
                hostnames.get(node).map_or(node, String::as_str),
                namespaces.get(&claim[0]),
            );
            titles.push(if claim[1].is_empty() {
                volume.name.clone()
            } else {
                claim.join("/")
            });
            volumes.push((holder.to_owned(), volume));
        }
    }
    if !titles.is_empty() {
        report.kept.push(format!(
            "{} local volume(s), which become Keelson's: {}",
            titles.len(),
            some_of(&titles)
        ));
    }
    volumes
}

/// Returns the one node on which a volume can be. `hostnames` has each node's label by its name.
fn node_of<'a>(volume: &Value, hostnames: &'a HashMap<String, String>) -> Option<&'a str> {
    let terms = items(volume, "/spec/nodeAffinity/required/nodeSelectorTerms");
    let requirements = terms
        .iter()
        .flat_map(|term| {
            [
                items(term, "/matchExpressions"),
                items(term, "/matchFields"),
            ]
        })
        .flatten();
    let naming = requirements.filter(|it| {
        it["operator"] == "In" && [HOSTNAME, "metadata.name"].contains(&text(it, "/key"))
    });
    let named = Vec::from_iter(naming.flat_map(|requirement| items(requirement, "/values")));
    let is_named = |(name, hostname): &(&String, &String)| {
        named
            .iter()
            .any(|value| *value == *name || *value == *hostname)
    };
    let nodes = Vec::from_iter(
        hostnames
            .iter()
            .filter(|node| named.is_empty() || is_named(node)),
    );
    if let [(name, _)] = nodes[..] {
        Some(name)
    } else {
        None
    }
}

fn adopt_volume(
    object: &mut Value,
    volume: &Volume,
    node: &str,
    hostname: &str,
    namespace_uid: Option<&String>,
) {
    let annotations = json!({
        PROVISIONED_BY: PROVISIONER,
        IMPORTED_FROM: volume.old,
        // Pods wait for a directory that is missing, and get no empty one.
        CREATE: "false",
        FS_GROUP: object["spec"]["hostPath"].is_object().then_some("false"),
        kept::KEEP_DELETED: KEEP_DELETED,
        kept::OWNER: namespace_uid.map(|uid| kept::owner(uid)),
    });
    let term = json!({ "matchExpressions": [{ "key": HOSTNAME, "operator": "In", "values": [hostname] }] });
    let affinity = json!({ "required": { "nodeSelectorTerms": [term] } });
    let spec = json!({ "hostPath": null, "local": { "path": volume.new, "fsType": null }, "nodeAffinity": affinity });
    merge_patch(
        object,
        &json!({ "metadata": { "annotations": annotations, "labels": { NODE: node } }, "spec": spec }),
    );
    meta::remove_finalizer(
        object,
        "external-provisioner.volume.kubernetes.io/finalizer",
    );
}

fn adopt_class(class: &mut Value) {
    let patch = json!({
        "metadata": { "annotations": { kept::KEEP_DELETED: KEEP_DELETED } },
        "provisioner": PROVISIONER,
        "parameters": null,
        "allowVolumeExpansion": true,
    });
    merge_patch(class, &patch);
}

fn adopt_claim(claim: &mut Value) {
    for key in [storage::PROVISIONER, storage::BETA_PROVISIONER] {
        if meta::annotation(claim, key).is_some_and(is_local_path) {
            meta::set_annotation(claim, key, PROVISIONER);
        }
    }
}
