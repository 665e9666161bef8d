//! The scale subresource: autoscaling/v1 Scale as a view of an object, for every kind that says where its replicas are.

use std::sync::Arc;

use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{
    Answer, Pipeline, Request,
    codec::{self, Expected},
    patch::Patch,
    replicas::{scaled, view},
    update::Style,
    write::Current,
};
use crate::registry::{ScalePaths, Verb};

const SCALE: Expected<'static> = Expected { group: "autoscaling", version: "v1", kind: "Scale", form: None };

impl Pipeline {
    pub(super) async fn scale(
        self: &Arc<Pipeline>,
        request: &Request,
        paths: &ScalePaths,
    ) -> Result<Answer, StatusError> {
        if request.verb == Verb::Get {
            self.cache.caught_up(&self.store).await?;
            let entry = self.cache.get(&request.kind, &request.namespace, &request.name);
            let entry =
                entry.ok_or_else(|| StatusError::not_found(&request.kind.as_group_resource(), &request.name))?;
            let entry = crate::cache::converted::one(&request.kind, entry).await?;
            return Ok(Answer::value(200, &view(&entry.value()?, paths)));
        }
        let asked = match request.verb {
            Verb::Patch => Asked::Patch(Patch::decode(request)?),
            _ => Asked::Whole(codec::decode_as(request, SCALE)?.0),
        };
        let mut make = |current: &Current| {
            let scale = match &asked {
                Asked::Whole(scale) => scale.clone(),
                Asked::Patch(patch) => {
                    let mut scale = patch.apply(&view(&current.value, paths), SCALE)?;
                    codec::check(&mut scale, Vec::new(), SCALE, &request.options.field_validation)?;
                    scale
                }
            };
            Ok((scaled(&current.value, &scale, paths)?, Vec::new()))
        };
        let (json, warnings) = self.rewrite(request, Style::Scale(paths), &mut make).await?;
        let object: Value = serde_json::from_slice(&json).map_err(StatusError::internal)?;
        Ok(Answer { warnings, ..Answer::value(200, &view(&object, paths)) })
    }
}

enum Asked {
    Whole(Value),
    Patch(Patch),
}
