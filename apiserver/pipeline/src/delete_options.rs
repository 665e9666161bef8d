//! How a client wants to have something deleted.

use apiserver_cluster::request::Request;
use apiserver_registry::DeleteOptions;
use keelson_objects::field::FieldError;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::codec;
use super::codec::Expected;

pub(super) const IGNORE_READ_ERRORS: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const OPTIONS: Expected<'static> = Expected {
    group: "",
    version: "v1",
    kind: "DeleteOptions",
    form: None,
};

/// DeleteOptions from the body, with the request's options where the body has none. The REST
/// listener passes one of the two.
pub(super) fn delete_options(request: &Request) -> Result<DeleteOptions, StatusError> {
    let query = &request.options;
    let body = if request.body.bytes.is_empty() {
        Value::Null
    } else {
        decode_body(request)?
    };
    let text = |value: &Value| {
        value
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let options = DeleteOptions {
        grace_period_seconds: body["gracePeriodSeconds"]
            .as_i64()
            .or(query.grace_period_seconds),
        uid: text(&body["preconditions"]["uid"]),
        resource_version: text(&body["preconditions"]["resourceVersion"]),
        propagation_policy: text(&body["propagationPolicy"])
            .or_else(|| query.propagation_policy.clone()),
        orphan_dependents: body["orphanDependents"]
            .as_bool()
            .or(query.orphan_dependents),
        dry_run: query.dry_run
            || body["dryRun"]
                .as_array()
                .is_some_and(|values| !values.is_empty()),
    };
    if let Some(policy) = &options.propagation_policy {
        let path = "propagationPolicy".into();
        if options.orphan_dependents.is_some() {
            let why = "orphanDependents and deletionPropagation cannot be both set";
            return Err(invalid(FieldError::invalid(&path, policy.as_str(), why)));
        }
        if !matches!(policy.as_str(), "Background" | "Foreground" | "Orphan") {
            let supported = ["Foreground", "Background", "Orphan", "nil"];
            return Err(invalid(FieldError::not_supported(
                &path,
                policy.as_str(),
                &supported,
            )));
        }
    }
    Ok(options)
}

/// Returns true if the body asks to delete an object that cannot be read.
pub(super) fn ignores_read_errors(request: &Request) -> bool {
    // Nearly no request does, so a text without the name is not parsed again.
    let may_ask = request.body.content_type.ends_with("protobuf")
        || memchr::memmem::find(&request.body.bytes, IGNORE_READ_ERRORS.as_bytes()).is_some();
    may_ask && decode_body(request).is_ok_and(|body| body[IGNORE_READ_ERRORS] == true)
}

pub(super) fn invalid(error: FieldError) -> StatusError {
    StatusError::invalid("meta.k8s.io", "DeleteOptions", "", &[error])
}

fn decode_body(request: &Request) -> Result<Value, StatusError> {
    let codec::ParsedBody {
        mut value,
        duplicates,
    } = codec::parse_body(&request.body, OPTIONS.kind)?;
    // DeleteOptions is known in every group version; which one a client names does not matter.
    if let Some(members) = value.as_object_mut() {
        members.insert("apiVersion".to_owned(), "v1".into());
    }
    codec::check(&mut value, duplicates, OPTIONS, "Ignore")?;
    Ok(value)
}
