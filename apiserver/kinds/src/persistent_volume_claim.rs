//! PersistentVolumeClaim (core/v1), and the templates of claims that StatefulSets have.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, claims, quantity_of, storage};
use keelson_objects::field::FieldError;
use keelson_objects::meta;
use keelson_volumes::storage::{BETA_CLASS, PROVISIONER, sized};
use serde_json::{Value, json};

/// The only user who moves and converts local volumes.
pub(super) const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new("", "v1", "PersistentVolumeClaim", "persistentvolumeclaims")
        .short_names(&["pvc"])
        .columns(vec![
            cells::name_column(),
            column("Status", "Whether the claim has its volume.", |claim, _| {
                storage::phase(claim).into()
            }),
            column("Volume", "The volume that the claim has.", |claim, _| {
                claim.sub("spec").text("volumeName").into()
            }),
            column("Capacity", "The volume's size.", |claim, _| {
                match claim.sub("spec").text("volumeName") {
                    "" => "".into(),
                    _ => claim
                        .at(&["status", "capacity", "storage"])
                        .as_str()
                        .unwrap_or("0")
                        .into(),
                }
            }),
            column(
                "Access Modes",
                "How the volume can be mounted.",
                |claim, _| match claim.sub("spec").text("volumeName") {
                    "" => "".into(),
                    _ => storage::short_modes(claim.sub("status")).into(),
                },
            ),
            column("StorageClass", "StorageClass of the pvc", |claim, _| {
                storage::class(claim).into()
            }),
            column(
                "VolumeAttributesClass",
                "VolumeAttributesClass of the pvc",
                |claim, _| {
                    storage::or_unset(claim.sub("spec").text("volumeAttributesClassName")).into()
                },
            ),
            cells::age_column(),
            column(
                "VolumeMode",
                "Whether the volume has a file system.",
                |claim, _| storage::or_unset(claim.sub("spec").text("volumeMode")).into(),
            )
            .wide(),
        ])
        .subresource(Subresource::status())
        .strategy(ClaimStrategy)
}

struct ClaimStrategy;

impl Strategy for ClaimStrategy {
    fn prepare_for_create(&self, _context: &Context<'_>, claim: &mut Value) {
        claim.put("status", json!({ "phase": "Pending" }));
        drop_unknown_source(claim.object("spec"), &Value::Null);
        mirror_source(claim.object("spec"));
    }

    fn prepare_for_update(&self, _context: &Context<'_>, claim: &mut Value, old: &Value) {
        drop_unknown_source(claim.object("spec"), old.sub("spec"));
        mirror_source(claim.object("spec"));
    }

    fn validate(&self, _context: &Context<'_>, claim: &Value) -> Vec<FieldError> {
        Errors::of(|errors| claims::validate_spec(claim.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_update(
        &self,
        context: &Context<'_>,
        claim: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let converted = as_converted(&context.user.name, claim, old);
        Errors::of(|errors| validate_change(claim, converted.as_ref().unwrap_or(old), errors))
    }

    fn warnings(&self, _context: &Context<'_>, claim: &Value, _old: Option<&Value>) -> Vec<String> {
        storage::class_warning(claim)
            .into_iter()
            .chain(warnings_of_spec(claim.sub("spec"), ""))
            .collect()
    }
}

/// One fact in two fields, of which people write either.
fn mirror_source(spec: &mut Value) {
    let has_namespace = !spec.sub("dataSourceRef").text("namespace").is_empty();
    for (from, to) in [
        ("dataSource", "dataSourceRef"),
        ("dataSourceRef", "dataSource"),
    ] {
        if spec.present(from) && !has_namespace {
            let mut source = spec.sub(from).clone();
            source.remove_field("namespace");
            spec.put_if_absent(to, source);
        }
    }
}

/// What a template says as a claim of its own would.
pub fn default_template(claim: &mut Value) {
    claim.put("apiVersion", "v1");
    claim.put("kind", "PersistentVolumeClaim");
    claim
        .object("spec")
        .put_if_absent("volumeMode", "Filesystem");
    claim.object("status").put_if_absent("phase", "Pending");
}

/// `prefix` leads to the claim, with a dot at its end.
pub fn warnings_of_spec(spec: &Value, prefix: &str) -> Vec<String> {
    let resources = spec.sub("resources");
    let lists = ["requests", "limits"].into_iter();
    let fractions = lists.filter_map(|list| {
        let storage = quantity_of(resources.sub(list).sub("storage")).filter(|storage| !storage.is_integer())?;
        Some(format!(
            "{prefix}spec.resources.{list}[storage]: fractional byte value \"{storage}\" is invalid, must be an integer"
        ))
    });
    fractions.collect()
}

/// Returns the old claim with the new class, if the controllers hand a bound claim over to the
/// provisioner of images.
fn as_converted(user: &str, claim: &Value, old: &Value) -> Option<Value> {
    let is_sized = meta::annotation(claim, PROVISIONER) == Some(sized::PROVISIONER);
    (is_sized && user == CONTROLLER_MANAGER && old.sub("status").text("phase") == "Bound").then(|| {
        let (mut converted, class) = (old.clone(), claim.at(&["spec", "storageClassName"]));
        let annotations = json!({BETA_CLASS: meta::annotation(claim, BETA_CLASS)});
        let change = json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": class}});
        keelson_objects::value::merge_patch(&mut converted, &change);
        converted
    })
}

/// A claim gets its volume and its class once; a bound one may ask for more room and another class
/// of attributes.
fn validate_change(claim: &Value, old: &Value, errors: &mut Errors) {
    const SIZE: &[&str] = &["resources", "requests", "storage"];
    let (mut now, mut before) = (claim.sub("spec").clone(), old.sub("spec").clone());
    let sizes = (quantity_of(now.at(SIZE)), quantity_of(before.at(SIZE)));
    let [class, old_class] = [claim, old].map(|claim| meta::annotation(claim, BETA_CLASS));
    // The class may move from the annotation to its field.
    let has_moved = class.is_none()
        && !before.present("storageClassName")
        && now.sub("storageClassName").as_str() == old_class;
    if class.unwrap_or_default() != old_class.unwrap_or_default() && !has_moved {
        errors.invalid(
            &Path::root("metadata")
                .child("annotations")
                .child(BETA_CLASS),
            class.unwrap_or_default(),
            "field is immutable",
        );
    }
    let is_free = |field: &str| match field {
        "volumeName" => before.text("volumeName").is_empty(),
        "storageClassName" => {
            !before.present(field)
                && old_class.is_none_or(|class| !now.present(field) || now.text(field) == class)
        }
        _ => old.sub("status").text("phase") == "Bound",
    };
    let free = [
        "volumeName",
        "storageClassName",
        "volumeAttributesClassName",
        "resources",
    ];
    let free: Vec<&str> = free.into_iter().filter(|field| is_free(field)).collect();
    for spec in [&mut now, &mut before] {
        for field in &free {
            match *field {
                "resources" => drop(
                    spec.object("resources")
                        .object("requests")
                        .remove_field("storage"),
                ),
                field => drop(spec.remove_field(field)),
            }
        }
    }
    let path = Path::root("spec");
    if !same(&now, &before) {
        let detail = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.forbidden(&path, detail);
    }
    let capacity = quantity_of(old.at(&["status", "capacity", "storage"]));
    if let (Some(now), Some(before)) = sizes
        && now < before
        && capacity.is_none_or(|capacity| now <= capacity)
    {
        let (resources, detail) = (
            path.child("resources"),
            "field can not be less than status.capacity",
        );
        errors.forbidden(&resources.child("requests").child("storage"), detail);
    }
    let attributes = claim.at(&["spec", "volumeAttributesClassName"]);
    let is_applied = old
        .sub("status")
        .present("currentVolumeAttributesClassName");
    if is_applied
        && attributes != old.at(&["spec", "volumeAttributesClassName"])
        && attributes.as_str().is_none_or(str::is_empty)
    {
        let to = if attributes.is_null() {
            "nil"
        } else {
            "empty string"
        };
        let detail = format!(
            "update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil"
        );
        errors.forbidden(&path.child("volumeAttributesClassName"), detail);
    }
    errors.immutable(
        &Path::root("volumeMode"),
        claim.at(&["spec", "volumeMode"]),
        old.at(&["spec", "volumeMode"]),
    );
}

/// As upstream, a source in another namespace is dropped, and so is a `dataSource` that is neither
/// a claim nor a snapshot. A claim that has one keeps it.
fn drop_unknown_source(spec: &mut Value, old: &Value) {
    if !old.present("dataSourceRef") && !spec.sub("dataSourceRef").text("namespace").is_empty() {
        spec.remove_field("dataSourceRef");
    }
    let source = spec.sub("dataSource");
    let is_known = matches!(
        (source.text("apiGroup"), source.text("kind")),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    );
    if !is_known
        && !spec.present("dataSourceRef")
        && !old.present("dataSource")
        && !old.present("dataSourceRef")
    {
        spec.remove_field("dataSource");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(phase: &str, size: &str, volume: &str) -> Value {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, "volumeName": volume});
        json!({"spec": spec, "status": {"phase": phase, "capacity": {"storage": "1Gi"}}})
    }

    #[test]
    fn a_bound_claim_grows_and_nothing_else() {
        let table = [
            (claim("Bound", "2Gi", "v"), claim("Bound", "1Gi", "v"), ""),
            (
                claim("Pending", "1Gi", "v"),
                claim("Pending", "1Gi", ""),
                "",
            ),
            (
                claim("Pending", "2Gi", ""),
                claim("Pending", "1Gi", ""),
                "spec is immutable",
            ),
            (
                claim("Bound", "1Gi", "w"),
                claim("Bound", "1Gi", "v"),
                "spec is immutable",
            ),
            (
                claim("Bound", "1Gi", "v"),
                claim("Bound", "2Gi", "v"),
                "field can not be less than status.capacity",
            ),
        ];
        for (new, old, expected) in table {
            let mut errors = Errors::new();
            validate_change(&new, &old, &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }

    #[test]
    fn only_the_controllers_change_the_class_of_a_converted_claim() {
        for (user, phase, provisioner, is_allowed) in [
            (CONTROLLER_MANAGER, "Bound", sized::PROVISIONER, true),
            ("kubernetes-admin", "Bound", sized::PROVISIONER, false),
            (CONTROLLER_MANAGER, "Pending", sized::PROVISIONER, false),
            (CONTROLLER_MANAGER, "Bound", "other", false),
        ] {
            let (mut new, mut old) = (claim(phase, "1Gi", "v"), claim(phase, "1Gi", "v"));
            old["spec"]["storageClassName"] = "standard".into();
            new["spec"]["storageClassName"] = "sized".into();
            new["metadata"] = json!({"annotations": {PROVISIONER: provisioner}});
            let old = as_converted(user, &new, &old).unwrap_or(old);
            let errors = Errors::of(|errors| validate_change(&new, &old, errors));
            assert_eq!(
                errors.is_empty(),
                is_allowed,
                "{user} {phase} {provisioner}"
            );
        }
    }

    #[test]
    fn claims_say_how_much_and_how() {
        let mut errors = Errors::new();
        claims::validate_spec(&json!({}), &Path::root("spec"), &mut errors);
        let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "spec.accessModes: Required value: at least 1 access mode is required",
                "spec.resources[storage]: Required value",
            ]
        );
        let spec = json!({"resources": {"requests": {"storage": "1500m"}}});
        assert_eq!(
            warnings_of_spec(&spec, ""),
            [
                "spec.resources.requests[storage]: fractional byte value \"1500m\" is invalid, must be an integer"
            ]
        );
    }
}
