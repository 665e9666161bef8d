//! The scale subresource: autoscaling/v1 Scale as a view of an object, for every kind that says
//! where its replicas are.

use std::sync::Arc;

use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::{ScaleFields, Verb};
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::codec::Expected;
use super::patch::Patch;
use super::replicas::{scaled, view};
use super::update::{Change, Style};
use super::write::Current;
use super::{Pipeline, apply, codec};

const SCALE: Expected<'static> = Expected {
    group: "autoscaling",
    version: "v1",
    kind: "Scale",
    form: None,
};

impl Pipeline {
    pub(super) async fn scale(
        self: &Arc<Pipeline>,
        request: &Request,
        paths: &ScaleFields,
    ) -> Result<Reply, StatusError> {
        if request.verb == Verb::Get {
            self.cache.caught_up(&self.store).await?;
            let entry = self
                .cache
                .get(&request.kind, &request.namespace, &request.name);
            let entry = entry.ok_or_else(|| {
                StatusError::not_found(&request.kind.as_group_resource(), &request.name)
            })?;
            let entry = apiserver_cache::converted::one(&request.kind, entry).await?;
            return Ok(Reply::value(200, &view(&entry.value()?, paths)));
        }
        let style = Style::Scale(paths);
        let ((json, more), mut warnings) = match request.verb {
            Verb::Patch if request.is_apply() => {
                let (scale, warnings) = apply::decode(request, &request.kind)?;
                (
                    self.rewrite(
                        request,
                        style,
                        Change::Applied(&configuration(request, scale, paths)?),
                    )
                    .await?,
                    warnings,
                )
            }
            Verb::Patch => {
                let patch = Patch::decode(request)?;
                let mut make = |current: &Current| {
                    let (scale, warnings) = patch.apply(&view(&current.value, paths), SCALE)?;
                    Ok((scaled(&current.value, &scale, paths)?, warnings))
                };
                (
                    self.rewrite(request, style, Change::Made(&mut make))
                        .await?,
                    Vec::new(),
                )
            }
            _ => {
                let (scale, warnings) = codec::decode_as(request, SCALE)?;
                let mut make =
                    |current: &Current| Ok((scaled(&current.value, &scale, paths)?, Vec::new()));
                (
                    self.rewrite(request, style, Change::Made(&mut make))
                        .await?,
                    warnings,
                )
            }
        };
        warnings.extend(more);
        let object: Value = serde_json::from_slice(&json).map_err(StatusError::internal)?;
        Ok(Reply {
            warnings,
            ..Reply::value(200, &view(&object, paths))
        })
    }
}

/// What an applied Scale says of its object, whose field it is that is owned.
fn configuration(
    request: &Request,
    mut scale: Value,
    paths: &ScaleFields,
) -> Result<Value, StatusError> {
    let names_replicas = !scale["spec"]["replicas"].is_null();
    codec::check(&mut scale, Vec::new(), SCALE, "Strict")?;
    let nothing = json!({ "metadata": { "name": request.name } });
    if names_replicas {
        scaled(&nothing, &scale, paths)
    } else {
        Ok(nothing)
    }
}
