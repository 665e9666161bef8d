//! VolumeAttachment (storage.k8s.io/v1): a driver is to attach a volume to a node, or did.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, names};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::persistent_volume;

const METADATA_BYTES: usize = 256 * 1024;
const MESSAGE_BYTES: usize = 1024;

pub fn kind() -> Kind {
    let column =
        |name, kind, description, path| Column::new(name, kind, description, Cell::Path(path));
    Kind::new(
        "storage.k8s.io",
        "v1",
        "VolumeAttachment",
        "volumeattachments",
    )
    .cluster_scoped()
    .columns(vec![
        cells::name_column(),
        column(
            "Attacher",
            "string",
            "The driver that attaches it.",
            &["spec", "attacher"],
        ),
        column(
            "PV",
            "string",
            "The volume.",
            &["spec", "source", "persistentVolumeName"],
        ),
        column(
            "Node",
            "string",
            "The node that it is for.",
            &["spec", "nodeName"],
        ),
        Column::new(
            "Attached",
            "boolean",
            "Whether it is there.",
            Cell::Read(|attachment, _| {
                attachment
                    .sub("status")
                    .flag("attached")
                    .unwrap_or(false)
                    .into()
            }),
        ),
        cells::age_column(),
    ])
    .selectable_field("spec.nodeName", |attachment| {
        attachment.sub("spec").text("nodeName").to_owned()
    })
    .subresource(Subresource::status())
    .strategy(AttachmentStrategy)
}

struct AttachmentStrategy;

impl Strategy for AttachmentStrategy {
    fn prepare_for_create(&self, _context: &Context<'_>, attachment: &mut Value) {
        attachment.object("status").put("attached", false);
    }

    fn validate(&self, _context: &Context<'_>, attachment: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (attachment.sub("spec"), Path::root("spec"));
        let (attacher, attacher_path) = (spec.text("attacher"), path.child("attacher"));
        match attacher {
            "" => errors.required(&attacher_path, ""),
            _ => names::csi_driver(attacher, &attacher_path, &mut errors),
        }
        validate_source(spec.sub("source"), &path.child("source"), &mut errors);
        let node = spec.text("nodeName");
        errors.messages(
            &path.child("nodeName"),
            node,
            names::dns1123_subdomain(node),
        );
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        attachment: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (now, before) = (attachment.sub("spec"), old.sub("spec"));
        if !same(now, before) {
            errors.invalid(&Path::root("spec"), now.clone(), "field is immutable");
        }
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        attachment: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (status, path) = (attachment.sub("status"), Path::root("status"));
        let size: usize = status
            .entries("attachmentMetadata")
            .map(|(key, value)| key.len() + value.len())
            .sum();
        if size > METADATA_BYTES {
            errors.too_long(&path.child("attachmentMetadata"), METADATA_BYTES);
        }
        for field in ["attachError", "detachError"] {
            if status.sub(field).text("message").len() > MESSAGE_BYTES {
                errors.too_long(&path.child(field).child("message"), METADATA_BYTES);
            }
        }
        errors.into_vec()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn validate_source(source: &Value, path: &Path, errors: &mut Errors) {
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (
        source.present("inlineVolumeSpec"),
        source.present("persistentVolumeName"),
    ) {
        (false, false) => errors.required(path, ONE),
        (true, true) => errors.forbidden(path, ONE),
        (true, false) => {
            persistent_volume::validate_spec(
                source.sub("inlineVolumeSpec"),
                &path.child("inlineVolumeSpec"),
                errors,
            );
        }
        (false, true) => {
            let (name, path) = (
                source.text("persistentVolumeName"),
                path.child("persistentVolumeName"),
            );
            match name {
                "" => errors.required(&path, "must specify non empty persistentVolumeName"),
                _ => errors.messages(&path, name, names::dns1123_subdomain(name)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_attachment_has_one_source() {
        let table = [
            (json!({"persistentVolumeName": "v"}), ""),
            (
                json!({}),
                "source: Required value: must specify exactly one",
            ),
            (
                json!({"persistentVolumeName": "v", "inlineVolumeSpec": {}}),
                "source: Forbidden: must specify exactly one",
            ),
            (
                json!({"persistentVolumeName": ""}),
                "must specify non empty persistentVolumeName",
            ),
        ];
        for (source, expected) in table {
            let mut errors = Errors::new();
            validate_source(&source, &Path::root("source"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }
}
