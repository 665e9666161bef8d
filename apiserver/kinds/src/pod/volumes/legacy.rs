//! The rules of the volume sources whose drivers were built into Kubernetes. No node here mounts
//! them, but their objects are validated as upstream validates them. The second argument of each is
//! the pod's volume, or the spec of a PersistentVolume.

use std::sync::LazyLock;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, files, names};
use regex::Regex;
use serde_json::Value;

use super::need;

pub fn git_repo(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["repository"], path, errors);
    files::local_descending_path(source.text("directory"), &path.child("directory"), errors);
}

pub fn gce_disk(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["pdName"], path, errors);
    one_byte(source, "partition", 1, path, errors);
}

pub fn aws_disk(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["volumeID"], path, errors);
    one_byte(source, "partition", 1, path, errors);
}

fn one_byte(source: &Value, field: &str, least: u8, path: &Path, errors: &mut Errors) {
    if let Some(number) = source
        .int(field)
        .filter(|number| !(0..=255).contains(number))
    {
        errors.invalid(
            &path.child(field),
            number,
            format!("must be between {least} and 255, inclusive"),
        );
    }
}

/// A volume of a pod has a name, and its Secret is in the pod's namespace.
fn secret(source: &Value, volume: &Value, path: &Path, errors: &mut Errors) {
    let fields: &[&str] = if volume.present("name") {
        &["name"]
    } else {
        &["name", "namespace"]
    };
    if source.present("secretRef") {
        need(
            source.sub("secretRef"),
            fields,
            &path.child("secretRef"),
            errors,
        );
    }
}

pub fn cinder(source: &Value, volume: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["volumeID"], path, errors);
    secret(source, volume, path, errors);
}

pub fn storage_os(source: &Value, volume: &Value, path: &Path, errors: &mut Errors) {
    names::required(source, "volumeName", names::dns1123_label, path, errors);
    if source.present("volumeNamespace") {
        names::required(
            source,
            "volumeNamespace",
            names::dns1123_label,
            path,
            errors,
        );
    }
    secret(source, volume, path, errors);
}

pub fn glusterfs(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["endpoints", "path"], path, errors);
    let path = path.child("endpointsNamespace");
    match source.sub("endpointsNamespace").as_str() {
        Some("") => errors.invalid(
            &path,
            "",
            "if the endpointnamespace is set, it must be a valid namespace name",
        ),
        Some(namespace) => errors.messages(&path, namespace, names::dns1123_label(namespace)),
        None => {}
    }
}

pub fn flocker(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    let name = source.text("datasetName");
    match (name.is_empty(), source.text("datasetUUID").is_empty()) {
        (true, true) => errors.required(path, "one of datasetName and datasetUUID is required"),
        (false, false) => errors.invalid(
            path,
            "resource",
            "datasetName and datasetUUID can not be specified simultaneously",
        ),
        _ => {}
    }
    if name.contains('/') {
        errors.invalid(&path.child("datasetName"), name, "must not contain '/'");
    }
}

pub fn quobyte(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let is_pair = |pair: &str| {
        pair.rsplit_once(':')
            .is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'))
    };
    match source.text("registry") {
        "" => errors.required(&path.child("registry"), PAIRS),
        _ if source.text("tenant").len() > 64 => {
            errors.required(
                &path.child("tenant"),
                "must be a UUID and may not exceed a length of 64 characters",
            );
        }
        registry if !registry.split(',').all(is_pair) => {
            errors.invalid(&path.child("registry"), registry, PAIRS)
        }
        _ => {}
    }
    need(source, &["volume"], path, errors);
}

pub fn fibre_channel(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    let (targets, of_targets) = (source.items("targetWWNs"), path.child("targetWWNs"));
    match (targets.is_empty(), source.items("wwids").is_empty()) {
        (true, true) => errors.required(
            &of_targets,
            "must specify either targetWWNs or wwids, but not both",
        ),
        (false, false) => errors.invalid(
            &of_targets,
            targets,
            "targetWWNs and wwids can not be specified simultaneously",
        ),
        _ => {}
    }
    if !targets.is_empty() {
        if !source.present("lun") {
            errors.required(
                &path.child("lun"),
                "lun is required if targetWWNs is specified",
            );
        }
        one_byte(source, "lun", 0, path, errors);
    }
}

pub fn flex(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["driver"], path, errors);
    for (key, _) in source.entries("options") {
        let domain = format!(".{}", key.split('/').next().unwrap_or(key).to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            errors.invalid(
                &path.child("options").key(key),
                key,
                "kubernetes.io and k8s.io namespaces are reserved",
            );
        }
    }
}

pub fn azure_file(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["secretName", "shareName"], path, errors);
    if source.present("secretNamespace") {
        need(source, &["secretNamespace"], path, errors);
    }
}

pub fn azure_disk(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    const MANAGED: &str = "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    const BLOB: &str =
        "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    need(source, &["diskName", "diskURI"], path, errors);
    for (field, supported) in [
        ("cachingMode", ["None", "ReadOnly", "ReadWrite"]),
        ("kind", ["Dedicated", "Managed", "Shared"]),
    ] {
        if source.present(field) && !supported.contains(&source.text(field)) {
            errors.not_supported(&path.child(field), source.text(field), &supported);
        }
    }
    let (start, form) = if source.text("kind") == "Managed" {
        ("/subscriptions/", MANAGED)
    } else {
        ("https://", BLOB)
    };
    if source.present("kind") && !source.text("diskURI").starts_with(start) {
        errors.not_supported(&path.child("diskURI"), source.text("diskURI"), &[form]);
    }
}

pub fn iscsi(source: &Value, volume: &Value, path: &Path, errors: &mut Errors) {
    need(source, &["targetPortal", "iqn"], path, errors);
    if !source.text("iqn").is_empty() {
        iscsi_name(source.text("iqn"), &path.child("iqn"), errors);
    }
    one_byte(source, "lun", 0, path, errors);
    if ["chapAuthDiscovery", "chapAuthSession"]
        .iter()
        .any(|field| source.flag(field) == Some(true))
    {
        need(source, &["secretRef"], path, errors);
    }
    if source.present("secretRef") && !volume.present("name") {
        need(
            source.sub("secretRef"),
            &["name"],
            &path.child("secretRef"),
            errors,
        );
    }
    let Some(initiator) = source.sub("initiatorName").as_str() else {
        return;
    };
    iscsi_name(initiator, &path.child("initiatorname"), errors);
    let portal = source.text("targetPortal");
    if volume.text("name").len() + 1 + portal.len() > 64 {
        let detail = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";
        errors.invalid(&path.child("targetportal"), portal, detail);
    }
}

/// The three forms of RFC 3720 and RFC 3980.
fn iscsi_name(name: &str, path: &Path, errors: &mut Errors) {
    static FORMS: LazyLock<Regex> = LazyLock::new(|| {
        let qualified = r"iqn\.[0-9]{4}-[0-9]{2}\.[-.0-9A-Za-z]+:[^,;*&$| \t\n\r\f]+";
        Regex::new(&format!(
            "(?:{qualified}|^eui.[0-9A-Za-z]{{16}}|^naa.[0-9A-Za-z]{{32}})$"
        ))
        .expect("a valid expression")
    });
    if !["iqn", "eui", "naa"]
        .iter()
        .any(|form| name.starts_with(form))
    {
        errors.invalid(
            path,
            name,
            "must be valid format starting with iqn, eui, or naa",
        );
    } else if !FORMS.is_match(name) {
        errors.invalid(path, name, "must be valid format");
    }
}
