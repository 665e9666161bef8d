//! Server-side apply: the client sends the fields that it wants, and the server knows whose the
//! others are.

use std::sync::Arc;

use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::Kind;
use apiserver_schema::managed_fields;
use apiserver_schema::managed_fields::{Conflicts, Entries, Malformed, Operation, Rejection};
use keelson_formats::json::Limits;
use keelson_objects::status::{Cause, Details, Reason, StatusError};
use keelson_objects::{meta, time};
use serde_json::{Value, json};

use super::codec::{BODY_LIMIT, DEPTH_LIMIT, Expected};
use super::update::{Change, check_name, style_of};
use super::versions::Spoken;
use super::{Pipeline, codec, ownership};

/// How often an object may come and go while it is applied.
const ATTEMPTS: usize = 5;

impl Pipeline {
    pub(super) async fn apply(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let kind = request.kind.clone();
        let (config, warnings) = decode(request, &Spoken::of(&self.registry, request).kind)?;
        let now = time::now_seconds();
        let style = style_of(&kind, &request.subresource)?;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let is_last = attempts == ATTEMPTS;
            let (namespace, name) = (&request.namespace, &request.name);
            // What the cache had at an earlier attempt may be gone.
            let is_known = attempts == 1 && self.cache.get(&kind, namespace, name).is_some();
            if request.subresource.is_empty()
                && !is_known
                && self
                    .exact(&request.user, &kind, namespace, name)
                    .await?
                    .is_none()
            {
                let uid = meta::uid(&config);
                if !uid.is_empty() {
                    let why = format!(
                        "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
                    );
                    return Err(StatusError::conflict(
                        &kind.as_group_resource(),
                        &request.name,
                        why,
                    ));
                }
                if meta::name(&config).is_empty() {
                    return Err(StatusError::bad_request(format!(
                        "the name of the object ({} based on URL) was undeterminable: name must be provided",
                        request.name
                    )));
                }
                let mut object = self.merge(request, &json!({}), &config, &now).await?;
                // What was exported from a cluster is applied to another one as it is.
                meta::metadata_mut(&mut object).shift_remove("resourceVersion");
                match self.create_object(request, object, warnings.clone()).await {
                    Err(error) if error.is_already_exists() && !is_last => continue,
                    response => return response,
                }
            }
            match self.rewrite(request, style, Change::Applied(&config)).await {
                Err(error)
                    if error.is_not_found() && request.subresource.is_empty() && !is_last => {}
                Err(error) => return Err(error),
                Ok((json, more)) => {
                    let warnings = warnings.into_iter().chain(more).collect();
                    return Ok(Reply {
                        warnings,
                        ..Reply::bytes(200, json)
                    });
                }
            }
        }
    }

    /// The object with what the configuration says, and who owns what then.
    pub(super) async fn merge(
        &self,
        request: &Request,
        live: &Value,
        config: &Value,
        now: &str,
    ) -> Result<Value, StatusError> {
        let spoken = Spoken::of(&self.registry, request);
        let mut live = spoken.shown(live).into_owned();
        let entries = Entries::decode(&ownership::take(&mut live)).map_err(|error| {
            StatusError::internal(format!("failed to decode managed fields: {error}"))
        })?;
        let who = ownership::identity(request, Operation::Apply);
        let applied = managed_fields::apply(
            &spoken,
            &live,
            config,
            entries,
            &who,
            request.options.force,
            now,
        )
        .await;
        let applied = applied.map_err(|rejection| match rejection {
            Rejection::Conflicts(conflicts) => conflict(&conflicts),
            Rejection::Malformed(malformed) => unusable(request, &spoken.kind, &malformed),
            Rejection::Conversion(error) => error,
        })?;
        let mut object = applied.object;
        ownership::put(&mut object, applied.entries.encode());
        check_name(&object, &request.name)?;
        codec::check(
            &mut object,
            Vec::new(),
            Expected::of(&spoken.kind),
            "Ignore",
        )?;
        Ok(spoken.stored(object))
    }
}

/// The configuration, with warnings about it.
pub(super) fn decode(request: &Request, kind: &Kind) -> Result<(Value, Vec<String>), StatusError> {
    let limits = Limits {
        depth: DEPTH_LIMIT,
        bytes: BODY_LIMIT,
        ..Limits::default()
    };
    // Nearly all clients send JSON, which is read many times faster as such.
    let as_json = keelson_formats::json::parse_json(&request.body.bytes, &limits)
        .ok()
        .filter(|parsed| parsed.duplicates.is_empty());
    let parsed = as_json
        .map_or_else(
            || keelson_formats::yaml::parse_yaml(&request.body.bytes, &limits),
            Ok,
        )
        .map_err(|error| StatusError::bad_request(format!("error decoding YAML: {error}")))?;
    let mut config = parsed.value;
    if !config.is_object() {
        return Err(StatusError::bad_request(
            "error decoding YAML: the patch must be an object",
        ));
    }
    let strict = request.options.field_validation == "Strict";
    if strict && !parsed.duplicates.is_empty() {
        return Err(StatusError::bad_request(format!(
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  {}",
            parsed.duplicates.join("\n  ")
        )));
    }
    let given = meta::api_version(&config);
    let expected = Expected::at(kind, &request.subresource);
    if given != expected.api_version() {
        return Err(StatusError::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {given}, expected: {}",
            expected.api_version()
        )));
    }
    if meta::kind(&config) != expected.kind {
        let (group, version, given) = (expected.group, expected.version, meta::kind(&config));
        return Err(StatusError::bad_request(format!(
            "invalid object type: {group}/{version}, Kind={given}"
        )));
    }
    if !ownership::take(&mut config).is_null() {
        return Err(StatusError::bad_request(
            "metadata.managedFields must be nil",
        ));
    }
    // What this way to the object never changes is nobody's who comes by it.
    if let Some(members) = config.as_object_mut() {
        match request.subresource.as_str() {
            "" if kind.has_status() => drop(members.shift_remove("status")),
            "status" => members.retain(|name, _| {
                matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "status")
            }),
            _ => {}
        }
    }
    let warnings = if request.options.field_validation == "Ignore" {
        Vec::new()
    } else {
        parsed.duplicates
    };
    Ok((config, warnings))
}

fn conflict(conflicts: &Conflicts) -> StatusError {
    let cause = |conflict: &managed_fields::Conflict| Cause {
        reason: "FieldManagerConflict".to_owned(),
        message: format!("conflict with {}", conflict.with),
        field: conflict.path.clone(),
    };
    let mut status = StatusError::internal(conflicts).into_status();
    status.code = 409;
    status.reason = Reason::Conflict;
    status.message = conflicts.to_string();
    status.details = Some(Details {
        causes: conflicts.0.iter().map(cause).collect(),
        ..Details::default()
    });
    status.into()
}

/// Upstream gives it no reason, so clients show the text alone.
fn unusable(request: &Request, kind: &Kind, malformed: &Malformed) -> StatusError {
    let version = format!("{}/{}", kind.group, kind.version);
    let mut status = StatusError::internal("").into_status();
    status.reason = Reason::Unknown;
    status.details = None;
    status.message = format!(
        "failed to create typed patch object ({}/{}; {version}, Kind={}): {malformed}",
        request.namespace, request.name, kind.kind
    );
    status.into()
}
