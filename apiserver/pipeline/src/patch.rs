//! patch: JSON patch, merge patch and strategic merge patch, applied to the newest object as an
//! update is.

use std::sync::Arc;

use apiserver_cluster::request::{APPLY, Reply, Request};
use apiserver_schema::patch;
use apiserver_schema::patch::{json_patch, strategic_merged};
use keelson_formats::json::Limits;
use keelson_objects::field::{FieldError, Path};
use keelson_objects::status::{Details, StatusError};
use keelson_objects::value::merge_patch;
use serde_json::Value;

use super::codec::{BODY_LIMIT, DEPTH_LIMIT, Expected};
use super::update::{Change, check_name, style_of};
use super::write::Current;
use super::{PATCH_TYPES, Pipeline, codec};

/// Only a built-in schema says how a strategic merge patch is applied.
const PATCH_TYPES_WITHOUT_SCHEMA: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    APPLY,
];

/// How much of a patch its rejection repeats.
const SHOWN: usize = 1024;

enum Type {
    Json,
    Merge,
    Strategic,
}

/// A decoded patch.
pub(super) struct Patch<'r> {
    request: &'r Request,
    of: Type,
    document: Value,
    /// About the patch itself: keys that stand twice, or mean nothing.
    warnings: Vec<String>,
}

impl Patch<'_> {
    pub fn decode(request: &Request) -> Result<Patch<'_>, StatusError> {
        let of = match request.body.content_type.as_str() {
            "application/json-patch+json" => Type::Json,
            "application/merge-patch+json" => Type::Merge,
            "application/strategic-merge-patch+json" => Type::Strategic,
            _ => return Err(StatusError::unsupported_media_type(PATCH_TYPES)),
        };
        let limits = Limits {
            depth: DEPTH_LIMIT,
            bytes: BODY_LIMIT,
            ..Limits::default()
        };
        let mut parsed = keelson_formats::json::parse_json(&request.body.bytes, &limits)
            .map_err(|error| StatusError::bad_request(format!("error decoding patch: {error}")))?;
        if let (Type::Strategic, Some(members)) = (&of, parsed.value.as_object_mut()) {
            // Upstream's smpPatcher converts the merged object by its Go type, so what these two
            // say has no effect. Clients rely on that: Ansible's k8s_scale patches a Scale with the
            // kind of its Deployment.
            members.retain(|name, value| {
                !(matches!(name.as_str(), "kind" | "apiVersion") && value.is_string())
            });
        }
        let warnings = match of {
            Type::Json => {
                let all = parsed
                    .duplicates
                    .into_iter()
                    .chain(unknown_members(&parsed.value));
                all.take(codec::MAX_WARNINGS)
                    .map(|warning| format!("json patch {warning}"))
                    .collect()
            }
            _ if parsed.value.is_object() => parsed.duplicates,
            _ => {
                return Err(StatusError::bad_request(
                    "error decoding patch: the patch must be a JSON object",
                ));
            }
        };
        Ok(Patch {
            request,
            of,
            document: parsed.value,
            warnings,
        })
    }

    /// The patched object, which is one of its kind, and warnings.
    pub fn apply(
        &self,
        object: &Value,
        expected: Expected<'_>,
    ) -> Result<(Value, Vec<String>), StatusError> {
        let mode = codec::parse_field_validation(&self.request.options.field_validation)?;
        let mut object = self.patched(object, expected)?;
        let is_secret = expected.is_secret();
        let refuse = |why: String| {
            let patch = &self.request.body.bytes;
            let shown = match is_secret {
                true => codec::REDACTED.into(),
                false => String::from_utf8_lossy(&patch[..patch.len().min(SHOWN)]),
            };
            StatusError::invalid(
                "",
                "",
                "",
                &[FieldError::invalid(&Path::new("patch"), shown, why)],
            )
        };
        codec::set_kind(&mut object, expected).map_err(|error| refuse(error.to_string()))?;
        // The spec is most of an object, and was decoded when it was stored.
        let leaves_spec = expected.form.is_none()
            && !matches!(self.of, Type::Json)
            && self.document.get("spec").is_none();
        let spec = object
            .get_mut("spec")
            .filter(|_| leaves_spec)
            .map(|spec| std::mem::replace(spec, serde_json::json!({})));
        let warnings =
            codec::check_schema(&mut object, self.warnings.clone(), true, expected, mode)
                .map_err(refuse)?;
        if let Some(spec) = spec {
            object["spec"] = spec;
        }
        check_name(&object, &self.request.name)?;
        Ok((object, warnings))
    }

    fn patched(&self, object: &Value, expected: Expected<'_>) -> Result<Value, StatusError> {
        let mut object = object.clone();
        let applied = match self.of {
            Type::Json => json_patch(&mut object, &self.document),
            Type::Merge => {
                merge_patch(&mut object, &self.document);
                Ok(())
            }
            Type::Strategic => match expected.schema() {
                Some(schema) => strategic_merged(object.take(), &self.document, &schema)
                    .map(|merged| object = merged),
                None => Err(patch::Error::Unsupported),
            },
        };
        applied.map_err(|error| match error {
            // It quotes the part of the patch that is at fault.
            patch::Error::Malformed(_)
                if expected.is_secret() && matches!(self.of, Type::Strategic) =>
            {
                StatusError::bad_request(
                    "the strategic merge patch has an invalid directive, or lacks a merge key",
                )
            }
            patch::Error::Malformed(text) => StatusError::bad_request(text),
            patch::Error::TooManyOperations(_) => StatusError::request_entity_too_large(error),
            patch::Error::Unsupported => {
                StatusError::unsupported_media_type(PATCH_TYPES_WITHOUT_SCHEMA)
            }
            patch::Error::Inapplicable(_) | patch::Error::TestFailed(_) => {
                // Upstream does not tell the client which operation it was, and clients know the
                // text by heart.
                let mut status = StatusError::invalid("", "", "", &[]).into_status();
                status.message =
                    "the server rejected our request due to an error in our request".to_owned();
                status.details = Some(Details::default());
                status.into()
            }
        })?;
        Ok(object)
    }
}

fn unknown_members(operations: &Value) -> impl Iterator<Item = String> {
    operations
        .as_array()
        .into_iter()
        .flatten()
        .enumerate()
        .flat_map(|(index, operation)| {
            let names = operation
                .as_object()
                .into_iter()
                .flat_map(|members| members.keys());
            let unknown =
                names.filter(|name| !matches!(name.as_str(), "op" | "path" | "from" | "value"));
            unknown.map(move |name| format!("unknown field \"[{index}].{name}\""))
        })
}

impl Pipeline {
    pub(super) async fn patch(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        if request.is_apply() {
            return Box::pin(self.apply(request)).await;
        }
        let kind = request.kind.clone();
        let patch = Patch::decode(request)?;
        let expected = Expected::of(&kind);
        let mut make = |current: &Current| patch.apply(&current.value, expected);
        let (json, warnings) = self
            .rewrite(
                request,
                style_of(&kind, &request.subresource)?,
                Change::Made(&mut make),
            )
            .await?;
        Ok(Reply {
            warnings,
            ..Reply::bytes(200, json)
        })
    }
}
