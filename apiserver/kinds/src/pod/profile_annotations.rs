//! The annotations that named seccomp and AppArmor profiles before there were fields. They must
//! agree with the fields.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, files};
use serde_json::Value;

use super::containers::each_container;

const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APP_ARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const LOCAL: &str = "localhost/";

/// One annotation of a pod or a template.
pub fn validate(key: &str, value: &str, spec: &Value, path: &Path, errors: &mut Errors) {
    if key == SECCOMP_OF_POD || key.starts_with(SECCOMP_PREFIX) {
        match value.strip_prefix(LOCAL) {
            Some(file) => files::local_descending_path(file, &path.child(key), errors),
            None if matches!(value, "runtime/default" | "docker/default" | "unconfined") => {}
            None => errors.invalid(&path.child(key), value, "must be a valid seccomp profile"),
        }
    }
    let Some(container) = key.strip_prefix(APP_ARMOR_PREFIX) else {
        return;
    };
    let mut exists = false;
    each_container(spec, path, |own, _| exists |= own.text("name") == container);
    if !exists {
        errors.invalid(&path.key(key), container, "container not found");
    }
    if !matches!(value, "" | "runtime/default" | "unconfined") && !value.starts_with(LOCAL) {
        errors.invalid(
            &path.key(key),
            value,
            format!("invalid AppArmor profile name: {value:?}"),
        );
    }
}

/// Rejects an update of a pod's metadata that adds, changes or removes an AppArmor annotation.
pub fn validate_update(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let profiles = |metadata| {
        Value::entries(metadata, "annotations").filter(|(key, _)| key.starts_with(APP_ARMOR_PREFIX))
    };
    for (key, _) in profiles(old).filter(|(key, value)| new.sub("annotations").sub(key) != value) {
        errors.forbidden(
            &path.key(key),
            "may not remove or update AppArmor annotations",
        );
    }
    for (key, _) in profiles(new).filter(|(key, _)| !old.sub("annotations").present(key)) {
        errors.forbidden(&path.key(key), "may not add AppArmor annotations");
    }
}

/// Checks that the profile annotations of a new pod agree with its `securityContext` fields.
pub fn validate_match(pod: &Value, path: &Path, errors: &mut Errors) {
    let (annotations, spec) = (pod.at(&["metadata", "annotations"]), pod.sub("spec"));
    if annotations.is_null() {
        return;
    }
    let mut compare = |key: &str, holder: &Value, field: &str, path: &Path| {
        let (Some(annotation), profile) = (
            annotations.sub(key).as_str(),
            holder.sub("securityContext").sub(field),
        ) else {
            return;
        };
        let is_seccomp = field == "seccompProfile";
        let (at, what) = match (profile.text("type"), annotation.strip_prefix(LOCAL)) {
            ("Unconfined", _) if annotation != "unconfined" => ("type", "type"),
            ("RuntimeDefault", _) if is_seccomp && annotation == "docker/default" => return,
            ("RuntimeDefault", _) if annotation != "runtime/default" => ("type", "type"),
            ("Localhost", None) => ("type", "type"),
            ("Localhost", Some(file)) if profile.sub("localhostProfile") != file => {
                ("localhostProfile", "profile")
            }
            _ => return,
        };
        let detail = format!(
            "{} {what} in annotation and field must match",
            if is_seccomp { "seccomp" } else { "apparmor" }
        );
        errors.forbidden(
            &path.child("securityContext").child(field).child(at),
            detail,
        );
    };
    compare(SECCOMP_OF_POD, spec, "seccompProfile", path);
    each_container(spec, path, |container, path| {
        let name = container.text("name");
        compare(
            &format!("{SECCOMP_PREFIX}{name}"),
            container,
            "seccompProfile",
            path,
        );
        if spec.sub("os").text("name") != "windows" {
            let holder = if container.sub("securityContext").present("appArmorProfile") {
                container
            } else {
                spec
            };
            compare(
                &format!("{APP_ARMOR_PREFIX}{name}"),
                holder,
                "appArmorProfile",
                path,
            );
        }
    });
}
