//! Where a container's volumes go: mounts and block devices.

use std::collections::HashSet;

use apiserver_validation::fields::Fields;
use apiserver_validation::lists::texts;
use apiserver_validation::{Errors, Path, files};
use serde_json::Value;

use super::volumes::Volumes;

pub fn validate_mounts(container: &Value, volumes: &Volumes, path: &Path, errors: &mut Errors) {
    let [device_names, device_paths] =
        ["name", "devicePath"].map(|field| texts(container.items("volumeDevices"), field));
    let mut points = HashSet::new();
    for (index, mount) in container.items("volumeMounts").iter().enumerate() {
        let list = path;
        let path = path.index(index);
        let (name, point) = (mount.text("name"), mount.text("mountPath"));
        if name.is_empty() {
            errors.required(&path.child("name"), "");
        }
        if !volumes.contains(name) {
            errors.not_found(&path.child("name"), name);
        }
        if point.is_empty() {
            errors.required(&path.child("mountPath"), "");
        }
        if !points.insert(point) {
            errors.invalid(&path.child("mountPath"), point, "must be unique");
        }
        if device_names.contains(name) {
            errors.invalid(
                &path.child("name"),
                name,
                "must not already exist in volumeDevices",
            );
        }
        if device_paths.contains(point) {
            errors.invalid(
                &path.child("mountPath"),
                point,
                "must not already exist as a path in volumeDevices",
            );
        }

        let (sub_path, expression) = (mount.text("subPath"), mount.text("subPathExpr"));
        if !sub_path.is_empty() {
            files::local_descending_path(sub_path, &list.child("subPath"), errors);
        }
        if !expression.is_empty() {
            if !sub_path.is_empty() {
                errors.invalid(
                    &path.child("subPathExpr"),
                    expression,
                    "subPathExpr and subPath are mutually exclusive",
                );
            }
            files::local_descending_path(expression, &list.child("subPathExpr"), errors);
        }
        validate_propagation(mount, container, list, errors);
    }
}

fn validate_propagation(mount: &Value, container: &Value, path: &Path, errors: &mut Errors) {
    let propagation = mount.text("mountPropagation");
    if mount.present("mountPropagation") {
        let path = path.child("mountPropagation");
        if !["Bidirectional", "HostToContainer", "None"].contains(&propagation) {
            errors.not_supported(
                &path,
                propagation,
                &["Bidirectional", "HostToContainer", "None"],
            );
        }
        let privileged = container
            .sub("securityContext")
            .flag("privileged")
            .unwrap_or(false);
        if propagation == "Bidirectional" && !privileged {
            errors.forbidden(
                &path,
                "Bidirectional mount propagation is available only to privileged containers",
            );
        }
    }
    let recursive = mount.text("recursiveReadOnly");
    if !mount.present("recursiveReadOnly") {
        return;
    }
    let path = path.child("recursiveReadOnly");
    match recursive {
        "Disabled" => {}
        "Enabled" | "IfPossible" => {
            if !mount.flag("readOnly").unwrap_or(false) {
                errors.forbidden(&path, "may only be specified when readOnly is true");
            }
            if !propagation.is_empty() && propagation != "None" {
                errors.forbidden(
                    &path,
                    "may only be specified when mountPropagation is None or not specified",
                );
            }
        }
        other => errors.not_supported(&path, other, &["Disabled", "Enabled", "IfPossible"]),
    }
}

pub fn validate_devices(container: &Value, volumes: &Volumes, path: &Path, errors: &mut Errors) {
    if container.items("volumeDevices").is_empty() {
        return;
    }
    let [mount_names, mount_paths] =
        ["name", "mountPath"].map(|field| texts(container.items("volumeMounts"), field));
    let (mut paths, mut names) = (HashSet::new(), HashSet::new());
    for (index, device) in container.items("volumeDevices").iter().enumerate() {
        let path = path.index(index);
        let (name, point) = (device.text("name"), device.text("devicePath"));
        if name.is_empty() {
            errors.required(&path.child("name"), "");
        }
        if !names.insert(name) && !name.is_empty() {
            errors.invalid(&path.child("name"), name, "must be unique");
        }
        match volumes.source(name) {
            None => errors.not_found(&path.child("name"), name),
            Some(source)
                if !source.present("persistentVolumeClaim") && !source.present("ephemeral") =>
            {
                errors.invalid(
                    &path.child("name"),
                    name,
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode",
                );
            }
            Some(_) => {}
        }
        if point.is_empty() {
            errors.required(&path.child("devicePath"), "");
        }
        if !paths.insert(point) {
            errors.invalid(&path.child("devicePath"), point, "must be unique");
        }
        if files::has_backsteps(point) {
            errors.invalid(
                &path.child("devicePath"),
                point,
                "can not contain backsteps ('..')",
            );
        }
        if mount_names.contains(name) {
            errors.invalid(
                &path.child("name"),
                name,
                "must not already exist in volumeMounts",
            );
        }
        if mount_paths.contains(point) {
            errors.invalid(
                &path.child("devicePath"),
                point,
                "must not already exist as a path in volumeMounts",
            );
        }
    }
}
