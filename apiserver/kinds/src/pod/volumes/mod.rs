//! The rules of a pod's volumes and their sources.

mod certificates;
mod legacy;

use std::collections::HashMap;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, claims, files, meta, names, quantity_of};
use serde_json::Value;

use super::downward;

/// A pod's volumes by name.
#[derive(Default)]
pub struct Volumes<'a>(HashMap<&'a str, &'a Value>);

impl<'a> Volumes<'a> {
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn source(&self, name: &str) -> Option<&'a Value> {
        self.0.get(name).copied()
    }
}

const MODE_TEXT: &str = "must be a number between 0 and 0777 (octal), both inclusive";
const ONE_TYPE: &str = "may not specify more than 1 volume type";

pub fn validate<'a>(volumes: &'a [Value], path: &Path, errors: &mut Errors) -> Volumes<'a> {
    let mut known = Volumes::default();
    for (index, volume) in volumes.iter().enumerate() {
        let path = path.index(index);
        let before = errors.len();
        let name = volume.text("name");
        validate_source(SOURCES, volume, &path, errors);
        if name.is_empty() {
            errors.required(&path.child("name"), "");
        } else {
            errors.messages(&path.child("name"), name, names::dns1123_label(name));
        }
        if known.contains(name) {
            errors.duplicate(&path.child("name"), name);
        }
        if errors.len() == before {
            known.0.insert(name, volume);
        }
    }
    known
}

/// Validates one source; `name` is its field's name.
pub type SourceRule = fn(source: &Value, volume: &Value, path: &Path, errors: &mut Errors);

/// Every source that a volume can have, in upstream's order, with what must hold for it.
pub const SOURCES: &[(&str, SourceRule)] = &[
    ("emptyDir", empty_dir),
    ("hostPath", host_path),
    ("gitRepo", legacy::git_repo),
    ("gcePersistentDisk", legacy::gce_disk),
    ("awsElasticBlockStore", legacy::aws_disk),
    ("secret", secret),
    ("nfs", nfs),
    ("iscsi", legacy::iscsi),
    ("glusterfs", legacy::glusterfs),
    ("flocker", legacy::flocker),
    ("persistentVolumeClaim", |source, _, path, errors| {
        need(source, &["claimName"], path, errors)
    }),
    ("rbd", |source, _, path, errors| {
        need(source, &["monitors", "image"], path, errors)
    }),
    ("cinder", legacy::cinder),
    ("cephfs", |source, _, path, errors| {
        need(source, &["monitors"], path, errors)
    }),
    ("quobyte", legacy::quobyte),
    ("downwardAPI", downward_api),
    ("fc", legacy::fibre_channel),
    ("flexVolume", legacy::flex),
    ("configMap", config_map),
    ("azureFile", legacy::azure_file),
    ("vsphereVolume", |source, _, path, errors| {
        need(source, &["volumePath"], path, errors)
    }),
    ("photonPersistentDisk", |source, _, path, errors| {
        need(source, &["pdID"], path, errors)
    }),
    ("portworxVolume", |source, _, path, errors| {
        need(source, &["volumeID"], path, errors)
    }),
    ("azureDisk", legacy::azure_disk),
    ("storageos", legacy::storage_os),
    ("projected", projected),
    ("scaleIO", |source, _, path, errors| {
        need(source, &["gateway", "system", "volumeName"], path, errors)
    }),
    ("csi", csi),
    ("ephemeral", ephemeral),
    ("image", |source, _, path, errors| {
        need(source, &["reference"], path, errors);
        errors.one_of(
            &path.child("pullPolicy"),
            source.text("pullPolicy"),
            &["Always", "IfNotPresent", "Never"],
        )
    }),
];

/// A volume has one of these sources.
pub fn validate_source<'a>(
    sources: impl IntoIterator<Item = &'a (&'a str, SourceRule)>,
    volume: &Value,
    path: &Path,
    errors: &mut Errors,
) {
    let mut count = 0;
    for (field, rule) in sources {
        let source = volume.sub(field);
        if source.is_null() {
            continue;
        }
        if count > 0 {
            errors.forbidden(&path.child(field), ONE_TYPE);
        } else {
            rule(source, volume, &path.child(field), errors);
        }
        count += 1;
    }
    if count == 0 {
        errors.required(path, "must specify a volume type");
    }
}

pub fn need(source: &Value, fields: &[&str], path: &Path, errors: &mut Errors) {
    for field in fields {
        let empty = match source.sub(field) {
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            other => other.is_null(),
        };
        if empty {
            errors.required(&path.child(field), "");
        }
    }
}

fn empty_dir(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    if let Some(limit) = quantity_of(source.sub("sizeLimit"))
        && limit.is_negative()
    {
        errors.forbidden(
            &path.child("sizeLimit"),
            "SizeLimit field must be a valid resource quantity",
        );
    }
}

fn host_path(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    const TYPES: &[&str] = &[
        "",
        "BlockDevice",
        "CharDevice",
        "Directory",
        "DirectoryOrCreate",
        "File",
        "FileOrCreate",
        "Socket",
    ];
    let host = source.text("path");
    if host.is_empty() {
        errors.required(&path.child("path"), "");
        return;
    }
    files::no_backsteps(host, &path.child("path"), errors);
    let kind = source.text("type");
    if !TYPES.contains(&kind) {
        errors.not_supported(&path.child("type"), kind, TYPES);
    }
}

fn nfs(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["server", "path"], path, errors);
    let export = source.text("path");
    if !export.is_empty() && !export.starts_with('/') {
        errors.invalid(&path.child("path"), export, "must be an absolute path");
    }
}

fn secret(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["secretName"], path, errors);
    mode(
        source.int("defaultMode"),
        &path.child("defaultMode"),
        errors,
    );
    key_items(source.items("items"), &path.child("items"), errors);
}

fn config_map(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["name"], path, errors);
    mode(
        source.int("defaultMode"),
        &path.child("defaultMode"),
        errors,
    );
    key_items(source.items("items"), &path.child("items"), errors);
}

fn key_items(items: &[Value], path: &Path, errors: &mut Errors) {
    for (index, item) in items.iter().enumerate() {
        let path = path.index(index);
        if item.text("key").is_empty() {
            errors.required(&path.child("key"), "");
        }
        file_path(item.text("path"), &path.child("path"), errors);
        mode(item.int("mode"), &path.child("mode"), errors);
    }
}

/// A file's path inside a volume: relative, without steps back, and not where the atomic writer
/// keeps its links.
fn file_path(file: &str, path: &Path, errors: &mut Errors) {
    if file.is_empty() {
        errors.required(path, "");
        return;
    }
    files::local_descending_path(file, path, errors);
    if file.starts_with("..") && file.split('/').next() != Some("..") {
        errors.invalid(path, file, "must not start with '..'");
    }
}

fn mode(mode: Option<i64>, path: &Path, errors: &mut Errors) {
    if let Some(mode) = mode.filter(|mode| !(0..=0o777).contains(mode)) {
        errors.invalid(path, mode, MODE_TEXT);
    }
}

fn downward_api(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    mode(
        source.int("defaultMode"),
        &path.child("defaultMode"),
        errors,
    );
    downward_items(source.items("items"), path, errors);
}

fn downward_items(files: &[Value], path: &Path, errors: &mut Errors) {
    for file in files {
        file_path(file.text("path"), &path.child("path"), errors);
        let (field, resource) = (file.sub("fieldRef"), file.sub("resourceFieldRef"));
        if !field.is_null() {
            downward::validate_field_ref(
                field,
                downward::VOLUME_FIELDS,
                &path.child("fieldRef"),
                errors,
            );
            if !resource.is_null() {
                errors.invalid(
                    path,
                    "resource",
                    "fieldRef and resourceFieldRef can not be specified simultaneously",
                );
            }
        } else if !resource.is_null() {
            downward::validate_resource_ref(
                resource,
                true,
                &path.child("resourceFieldRef"),
                errors,
            );
        } else {
            errors.required(path, "one of fieldRef and resourceFieldRef is required");
        }
        mode(file.int("mode"), &path.child("mode"), errors);
    }
}

fn projected(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    mode(
        source.int("defaultMode"),
        &path.child("defaultMode"),
        errors,
    );
    let sources_path = path.child("sources");
    let mut paths = std::collections::HashSet::new();
    for (index, source) in source.items("sources").iter().enumerate() {
        let path = sources_path.index(index);
        let mut count = 0;
        let mut written: Vec<&str> = Vec::new();
        for field in [
            "secret",
            "configMap",
            "downwardAPI",
            "serviceAccountToken",
            "clusterTrustBundle",
            "podCertificate",
        ] {
            let part = source.sub(field);
            if part.is_null() {
                continue;
            }
            if count > 0 {
                errors.forbidden(&path, ONE_TYPE);
                continue;
            }
            count += 1;
            let path = path.child(field);
            match field {
                "secret" | "configMap" => {
                    need(part, &["name"], &path, errors);
                    key_items(part.items("items"), &path.child("items"), errors);
                    written.extend(part.items("items").iter().map(|item| item.text("path")));
                }
                "downwardAPI" => {
                    downward_items(part.items("items"), &path, errors);
                    written.extend(part.items("items").iter().map(|item| item.text("path")));
                }
                "serviceAccountToken" => token(part, &path, errors),
                "clusterTrustBundle" => {
                    written.push(certificates::trust_bundle(part, &path, errors))
                }
                _ => written.extend(certificates::pod_certificate(part, &path, errors)),
            }
        }
        for file in written {
            if !file.is_empty() && !paths.insert(file) {
                errors.invalid(
                    &path,
                    Value::Null,
                    format!("conflicting duplicate paths: {file}"),
                );
            }
        }
    }
}

fn token(source: &Value, path: &Path, errors: &mut Errors) {
    const MIN_TOKEN_SECONDS: i64 = 10 * 60;
    const MAX_TOKEN_SECONDS: i64 = 1 << 32;
    let seconds = source.int("expirationSeconds").unwrap_or(3600);
    if seconds < MIN_TOKEN_SECONDS {
        errors.invalid(
            &path.child("expirationSeconds"),
            seconds,
            "may not specify a duration less than 10 minutes",
        );
    }
    if seconds > MAX_TOKEN_SECONDS {
        errors.invalid(
            &path.child("expirationSeconds"),
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        );
    }
    file_path(source.text("path"), &path.child("path"), errors);
}

fn csi(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    names::csi_driver(source.text("driver"), &path.child("driver"), errors);
    if source.present("nodePublishSecretRef") {
        let (secret, path) = (
            source.sub("nodePublishSecretRef"),
            path.child("nodePublishSecretRef"),
        );
        names::required(secret, "name", names::dns1123_subdomain, &path, errors);
    }
}

fn ephemeral(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    let template = source.sub("volumeClaimTemplate");
    let path = path.child("volumeClaimTemplate");
    if template.is_null() {
        errors.required(&path, "");
        return;
    }
    let (metadata, of_metadata) = (template.sub("metadata"), path.child("metadata"));
    meta::annotations(
        metadata.sub("annotations"),
        &of_metadata.child("annotations"),
        errors,
    );
    meta::labels(metadata.sub("labels"), &of_metadata.child("labels"), errors);
    for (field, _) in template.map("metadata").into_iter().flatten() {
        if field != "labels" && field != "annotations" {
            errors.forbidden(&of_metadata.child(field), "cannot be set");
        }
    }
    claims::validate_spec(template.sub("spec"), &path.child("spec"), errors);
}

/// The claim of an ephemeral volume is named after the pod and the volume, and is that volume's
/// alone.
pub(super) fn validate_claim_names(pod: &Value, path: &Path, errors: &mut Errors) {
    let (name, volumes) = (
        pod.sub("metadata").text("name"),
        pod.sub("spec").items("volumes"),
    );
    let mut created = std::collections::HashSet::new();
    for (index, volume) in volumes
        .iter()
        .enumerate()
        .filter(|(_, volume)| volume.present("ephemeral") && !name.is_empty())
    {
        let claim = format!("{name}-{}", volume.text("name"));
        for problem in names::dns1123_subdomain(&claim) {
            errors.invalid(
                &path.index(index).child("name"),
                volume.text("name"),
                format!("PVC name {claim:?}: {problem}"),
            );
        }
        created.insert(claim);
    }
    for (index, volume) in volumes.iter().enumerate() {
        let claim = volume.sub("persistentVolumeClaim").text("claimName");
        if created.contains(claim) {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(
                &path
                    .index(index)
                    .child("persistentVolumeClaim")
                    .child("claimName"),
                claim,
                detail,
            );
        }
    }
}
