//! From a request's body to an object: media type, syntax, kind, schema, fields.

use std::borrow::Cow;

use apiserver_cluster::request::{APPLY, Body, Request};
use apiserver_registry::{Form, Kind, Subresource, Verb};
use apiserver_schema::managed_fields::SchemaNode;
use apiserver_schema::{FieldValidation, SchemaRef, Source, protobuf};
use apiserver_validation::fields::Fields;
use bytes::Bytes;
use keelson_formats::json::Limits;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_objects::value::equal;
use serde_json::Value;

use super::Pipeline;

/// The largest request body in bytes, the same as upstream's.
pub const BODY_LIMIT: usize = 3 * 1024 * 1024;
/// How deep a body may nest.
pub const DEPTH_LIMIT: usize = 120;
/// The media types that are accepted for an object in a request body.
const BODY_TYPES: &[&str] = &[
    "application/json",
    "application/yaml",
    "application/vnd.kubernetes.protobuf",
];
/// The media types that are accepted for a patch.
pub const PATCH_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    APPLY,
];
/// Limits the objects in all lists of one built-in object. Each gets its defaults, so a `{}` can
/// grow to two kilobytes.
const MAX_OBJECTS_IN_LISTS: usize = 50_000;
/// The most warnings that one response carries.
pub(super) const MAX_WARNINGS: usize = 100;
/// Replaces the quoted body in an error about a Secret, because clients write errors to their logs.
pub(super) const REDACTED: &str = "<secret contents redacted>";

/// A parsed request body that is not yet checked against a schema, with warnings about its
/// duplicate fields.
pub(super) struct ParsedBody {
    pub value: Value,
    pub duplicates: Vec<String>,
}

/// Parses a JSON, YAML or protobuf body by its content type. `expected` is the kind's name for
/// error messages.
pub(super) fn parse_body(body: &Body, expected: &str) -> Result<ParsedBody, StatusError> {
    let limits = Limits {
        depth: DEPTH_LIMIT,
        bytes: BODY_LIMIT,
        ..Limits::default()
    };
    let unrecognized = |error: &dyn std::fmt::Display| {
        StatusError::bad_request(format!(
            "the object provided is unrecognized (must be of type {expected}): {error} ({})",
            if expected == "Secret" {
                REDACTED.to_owned()
            } else {
                body_excerpt(&body.bytes)
            }
        ))
    };
    match body.content_type.as_str() {
        "" | "application/json" => {
            let parsed =
                keelson_formats::json::parse_json(&body.bytes, &limits).map_err(|error| {
                    unrecognized(&format!(
                        "couldn't get version/kind; json parse error: {error}"
                    ))
                })?;
            Ok(ParsedBody {
                value: parsed.value,
                duplicates: parsed.duplicates,
            })
        }
        "application/yaml" | "application/x-yaml" | "text/yaml" => {
            let parsed = keelson_formats::yaml::parse_yaml(&body.bytes, &limits)
                .map_err(|error| unrecognized(&error))?;
            Ok(ParsedBody {
                value: parsed.value,
                duplicates: parsed.duplicates,
            })
        }
        "application/vnd.kubernetes.protobuf" => {
            let value = protobuf::decode(&body.bytes).map_err(|error| unrecognized(&error))?;
            Ok(ParsedBody {
                value,
                duplicates: Vec::new(),
            })
        }
        _ => Err(StatusError::unsupported_media_type(BODY_TYPES)),
    }
}

/// Parses a body or a patch as it was sent, for the audit log. Returns `None` if it is malformed.
pub(super) fn for_audit(body: &Body) -> Option<Value> {
    let content_type = match body.content_type.as_str() {
        patch if patch.ends_with("+json") => "application/json",
        patch if patch.ends_with("+yaml") => "application/yaml",
        other => other,
    };
    let body = Body {
        bytes: body.bytes.clone(),
        content_type: content_type.to_owned(),
    };
    parse_body(&body, "").ok().map(|parsed| parsed.value)
}

/// Returns the first bytes of a body for an error message: as text if it looks like JSON, otherwise
/// in hex.
fn body_excerpt(body: &[u8]) -> String {
    const SHOWN: usize = 30;
    let more = if body.len() > SHOWN { " ..." } else { "" };
    let shown = &body[..body.len().min(SHOWN)];
    match body.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(shown)),
        Some(_) => format!("{}{more}", hex::encode(shown)),
    }
}

/// The group, version and kind that a request body must have.
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    /// The schema of a custom resource, or `None` for a built-in kind.
    pub form: Option<&'a Form>,
}

impl<'a> Expected<'a> {
    pub fn of(kind: &'a Kind) -> Expected<'a> {
        Expected {
            group: &kind.group,
            version: &kind.version,
            kind: &kind.kind,
            form: kind.form.as_ref(),
        }
    }

    /// Returns the kind that a subresource accepts and returns, such as Scale. An empty
    /// `subresource` means the kind itself.
    pub fn at(kind: &'a Kind, subresource: &str) -> Expected<'a> {
        match kind.shown_at(subresource) {
            (group, version, name) if name != kind.kind => Expected {
                group,
                version,
                kind: name,
                form: None,
            },
            _ => Expected::of(kind),
        }
    }

    pub fn is_secret(&self) -> bool {
        self.group.is_empty() && self.kind == "Secret"
    }

    pub fn api_version(&self) -> String {
        meta::join_api_version(self.group, self.version)
    }

    /// Returns the schema of a built-in kind, or `None` for a custom resource.
    pub fn schema(&self) -> Option<SchemaRef<'static>> {
        if self.form.is_some() {
            None
        } else {
            apiserver_schema::builtin().kind(self.group, self.version, self.kind)
        }
    }

    /// Returns the schema by which field ownership (`managedFields`) is tracked.
    pub fn schema_node(&self) -> SchemaNode<'a> {
        self.form.map_or_else(
            || self.schema().into(),
            |form| SchemaNode::Object(form.schema()),
        )
    }
}

/// Checks a body's kind and schema, and drops unknown fields. Returns warnings about unknown and
/// duplicate fields, which are errors if `field_validation` is `Strict`.
pub(super) fn check(
    value: &mut Value,
    duplicates: Vec<String>,
    expected: Expected<'_>,
    field_validation: &str,
) -> Result<Vec<String>, StatusError> {
    let mode = parse_field_validation(field_validation)?;
    set_kind(value, expected)?;
    check_schema(value, duplicates, expected.form.is_some(), expected, mode).map_err(|error| {
        StatusError::bad_request(format!(
            "{kind} in version \"{version}\" cannot be handled as a {kind}: {error}",
            kind = expected.kind,
            version = expected.version
        ))
    })
}

/// Parses the `fieldValidation` query parameter, whose default is `Warn`.
pub(super) fn parse_field_validation(
    field_validation: &str,
) -> Result<FieldValidation, StatusError> {
    match field_validation {
        "" | "Warn" => Ok(FieldValidation::Warn),
        "Strict" => Ok(FieldValidation::Strict),
        "Ignore" => Ok(FieldValidation::Ignore),
        other => Err(StatusError::bad_request(format!(
            "fieldValidation parameter unsupported: {other:?}, supported values: \"Ignore\", \"Warn\", \"Strict\""
        ))),
    }
}

/// Checks field types against the schema and drops unknown fields. Returns the warnings, or an
/// error in strict mode. `duplicates_first` orders the warnings as upstream's decoder for such a
/// body does.
pub(super) fn check_schema(
    value: &mut Value,
    duplicates: Vec<String>,
    duplicates_first: bool,
    expected: Expected<'_>,
    mode: FieldValidation,
) -> Result<Vec<String>, String> {
    let lenient = if matches!(mode, FieldValidation::Ignore) {
        FieldValidation::Ignore
    } else {
        FieldValidation::Warn
    };
    let found = match (expected.form, expected.schema()) {
        (Some(form), _) => form.decode(value),
        (None, Some(_)) if count_objects_in_lists(value) > MAX_OBJECTS_IN_LISTS => {
            return Err(format!(
                "its lists have more than {MAX_OBJECTS_IN_LISTS} objects"
            ));
        }
        (None, Some(schema)) => apiserver_schema::decode(value, schema, lenient),
        (None, None) => return Ok(Vec::new()),
    };
    let found = found.map_err(|error| error.to_string())?;
    if matches!(mode, FieldValidation::Ignore) {
        return Ok(Vec::new());
    }
    let mut warnings = if duplicates_first {
        [duplicates, found]
    } else {
        [found, duplicates]
    }
    .concat();
    warnings.truncate(MAX_WARNINGS);
    if matches!(mode, FieldValidation::Strict) && !warnings.is_empty() {
        return Err(format!("strict decoding error: {}", warnings.join(", ")));
    }
    Ok(warnings)
}

/// Counts the objects that are list items, at any depth.
fn count_objects_in_lists(value: &Value) -> usize {
    match value {
        Value::Array(items) => items
            .iter()
            .map(|item| usize::from(item.is_object()) + count_objects_in_lists(item))
            .sum(),
        Value::Object(fields) => fields.values().map(count_objects_in_lists).sum(),
        _ => 0,
    }
}

/// Fills in `apiVersion` and `kind` as the object's first fields. Fails if the body is no object,
/// or names another kind or version.
pub(super) fn set_kind(value: &mut Value, expected: Expected<'_>) -> Result<(), StatusError> {
    let Some(object) = value.as_object_mut() else {
        return Err(StatusError::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: \
             json: cannot unmarshal {} into Go value of type struct {{ APIVersion string \"json:\\\"apiVersion,omitempty\\\"\"; \
             Kind string \"json:\\\"kind,omitempty\\\"\" }}",
            expected.kind,
            json_type(value)
        )));
    };
    let api_version = expected.api_version();
    let given_kind = object
        .get("kind")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let given_version = object
        .get("apiVersion")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if !given_kind.is_empty() && given_kind != expected.kind {
        let (_, version) = meta::split_api_version(given_version);
        return Err(StatusError::bad_request(format!(
            "{given_kind} in version \"{version}\" cannot be handled as a {}: converting ({given_kind}) to ({}): \
             unknown conversion",
            expected.kind, expected.kind
        )));
    }
    if !given_version.is_empty() && given_version != api_version {
        return Err(StatusError::bad_request(format!(
            "the API version in the data ({given_version}) does not match the expected API version ({api_version})"
        )));
    }
    // The cache expects these two fields first, in this order: see `Kind::opening`.
    if !object.keys().take(2).eq(["apiVersion", "kind"])
        || given_kind.is_empty()
        || given_version.is_empty()
    {
        object.shift_insert(0, "apiVersion".to_owned(), api_version.into());
        object.shift_insert(1, "kind".to_owned(), expected.kind.into());
    }
    Ok(())
}

fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Fills in the schema's static defaults and the kind's conditional ones.
pub(super) fn default(kind: &Kind, object: &mut Value) {
    if let Some(form) = &kind.form {
        form.schema().fill_in(object);
    } else if let Some(schema) = Expected::of(kind).schema() {
        apiserver_schema::default(object, schema);
    }
    kind.strategy.default(object);
}

/// Fills in the defaults for a status update. The schema's defaults are applied to `status` only,
/// as the rest is already stored.
pub(super) fn default_status(kind: &Kind, object: &mut Value) {
    let schema = Expected::of(kind)
        .schema()
        .and_then(|schema| schema.property("status"));
    let (Some(schema), Some(status)) = (schema, object.get_mut("status")) else {
        return default(kind, object);
    };
    apiserver_schema::default(status, schema);
    kind.strategy.default(object);
}

/// Drops the fields that this release knows and does not store, and returns a warning for each.
pub(super) fn drop_disabled(kind: &Kind, object: &mut Value, old: Option<&Value>) -> Vec<String> {
    let paths = Expected::of(kind)
        .schema()
        .map(|schema| apiserver_schema::drop_disabled(object, old, schema));
    paths
        .into_iter()
        .flatten()
        .map(|path| format!("{path}: Keelson does not support this field, and has dropped it"))
        .collect()
}

/// Whether storing `object` would change nothing.
pub(super) fn is_unchanged(kind: &Kind, object: &Value, old: &Value) -> bool {
    Expected::of(kind).schema().map_or_else(
        || equal(object, old),
        |schema| apiserver_schema::identical(object, old, schema),
    )
}

/// Prepares the stored object `old` for comparison with an update: applies the current defaults,
/// and takes `object`'s spelling for values that the schema treats as equal. Update rules can then
/// compare the two without knowing the schema.
pub(super) fn comparable<'o>(kind: &Kind, object: &Value, old: &'o Value) -> Cow<'o, Value> {
    let mut names = [object, old]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|members| members.keys());
    let differs = names.any(|name| name != "metadata" && !equal(object.sub(name), old.sub(name)));
    let Some(schema) = Expected::of(kind).schema().filter(|_| differs) else {
        return Cow::Borrowed(old);
    };
    let mut old = old.clone();
    default(kind, &mut old);
    apiserver_schema::respell(&mut old, object, schema);
    Cow::Owned(old)
}

/// Returns the schema by which field ownership is tracked for a subresource, or for the kind itself
/// if `subresource` is empty.
pub fn schema_node_of<'k>(kind: &'k Kind, subresource: &str) -> SchemaNode<'k> {
    Expected::at(kind, subresource).schema_node()
}

/// Normalizes an object after a mutation, for instance by a webhook: drops unknown fields and fills
/// in the defaults again.
///
/// # Errors
///
/// Fails if the object has the wrong kind or version, or does not match the schema.
pub fn conform(kind: &Kind, subresource: &str, object: &mut Value) -> Result<(), StatusError> {
    check(
        object,
        Vec::new(),
        Expected::at(kind, subresource),
        "Ignore",
    )?;
    default_shown(kind, subresource, object);
    Ok(())
}

/// Fills in the defaults of the kind that `subresource` serves, such as Scale, or else those of the
/// kind itself.
pub(super) fn default_shown(kind: &Kind, subresource: &str, object: &mut Value) {
    let expected = Expected::at(kind, subresource);
    if expected.kind == kind.kind {
        default(kind, object);
    } else if let Some(schema) = expected.schema() {
        apiserver_schema::default(object, schema);
    }
}

/// Rewrites a response's JSON to have exactly the keys that upstream serializes. An object from the
/// cache or from a commit has them already, and is left alone.
pub(super) fn normalize_response(request: &Request, json: &mut Bytes) {
    let kind = &request.kind;
    let is_plain = matches!(&*request.subresource, "" | "status") && kind.translation.is_none();
    let is_spelled = match request.verb {
        Verb::Get => true,
        Verb::Create => !kind.is_virtual && !request.options.dry_run,
        // An update that removes the last finalizer deletes the object instead of committing it.
        Verb::Update | Verb::Patch => {
            !request.options.dry_run
                && memchr::memmem::find(json, b"\"deletionTimestamp\"").is_none()
        }
        _ => false,
    };
    if is_plain && is_spelled {
        return;
    }
    let source = if kind.is_virtual {
        Source::Memory
    } else {
        Source::Store
    };
    let schema = Expected::at(kind, &request.subresource).schema();
    if let Some(served) = schema.and_then(|schema| apiserver_cache::as_served(json, schema, source))
    {
        *json = served.into();
    }
}

impl Pipeline {
    /// Decodes the body of a create or update. Returns the object and the warnings about its
    /// fields.
    pub(super) fn decode_object(
        &self,
        request: &Request,
    ) -> Result<(Value, Vec<String>), StatusError> {
        decode_as(request, Expected::of(&request.kind))
    }

    /// Decodes and defaults the body sent to a subresource, which may have its own kind, such as
    /// Eviction. An empty body gives null.
    pub(super) fn decode_exchange(
        &self,
        request: &Request,
        subresource: &Subresource,
    ) -> Result<Value, StatusError> {
        let expected = match subresource.kind {
            Some((group, version, kind)) => Expected {
                group,
                version,
                kind,
                form: None,
            },
            None => Expected::of(&request.kind),
        };
        if request.body.bytes.is_empty() {
            return Ok(Value::Null);
        }
        let (mut value, _) = decode_as(request, expected)?;
        if let Some(schema) = expected.schema() {
            apiserver_schema::default(&mut value, schema);
        }
        Ok(value)
    }
}

/// Parses the request's body and checks it as the `expected` kind. Returns the object and the
/// warnings about its fields.
pub(super) fn decode_as(
    request: &Request,
    expected: Expected<'_>,
) -> Result<(Value, Vec<String>), StatusError> {
    let ParsedBody {
        mut value,
        duplicates,
    } = parse_body(&request.body, expected.kind)?;
    apiserver_auth::audit::identify(&value);
    let warnings = check(
        &mut value,
        duplicates,
        expected,
        &request.options.field_validation,
    )?;
    Ok((value, warnings))
}
