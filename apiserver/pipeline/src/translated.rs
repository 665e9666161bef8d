//! Requests about a kind that is stored in other words: they become requests about the stored kind,
//! and the responses are translated back.

use std::sync::Arc;

use apiserver_cluster::request::{Body, Content, Reply, Request};
use apiserver_registry::{Kind, Translation, Verb};
use keelson_objects::status::{Reason, StatusError};
use keelson_objects::{meta, time};
use serde_json::Value;

use super::codec::Expected;
use super::patch::Patch;
use super::{Pipeline, codec, validation};
use crate::versions::from_stored;

/// How often a patch begins again because others were faster.
const ATTEMPTS: usize = 100;

impl Pipeline {
    pub(super) async fn translate(
        self: &Arc<Pipeline>,
        request: &Request,
        translation: &Translation,
    ) -> Result<Reply, StatusError> {
        let (group, version) = translation.stored;
        let stored = self.registry.served(group, version, &request.kind.resource);
        let mut inner = request.clone();
        inner.kind = stored.ok_or_else(StatusError::no_such_resource)?;
        inner.options.field_selector = translation.selector(&request.options.field_selector);
        inner.options.translated_from = Some(request.kind.api_version());
        let (response, warnings) = match request.verb {
            Verb::Create => {
                let (mut object, warnings) = self.decode_object(request)?;
                codec::default(&request.kind, &mut object);
                self.validate_in_own_words(request, &object, None)?;
                inner.body = body(translation, object);
                (Box::pin(self.dispatch(&inner)).await?, warnings)
            }
            // An apply is merged in the words that it came in.
            Verb::Patch | Verb::Update if !request.is_apply() => {
                self.change(request, inner, translation).await?
            }
            _ => (Box::pin(self.dispatch(&inner)).await?, Vec::new()),
        };
        let warnings = warnings.into_iter().chain(response.warnings).collect();
        Ok(Reply {
            code: response.code,
            content: shown(&request.kind, translation, response.content)?,
            warnings,
        })
    }

    /// An update or a patch, which is about the object as the client sees it.
    async fn change(
        self: &Arc<Pipeline>,
        request: &Request,
        mut inner: Request,
        translation: &Translation,
    ) -> Result<(Reply, Vec<String>), StatusError> {
        let Request {
            kind,
            namespace,
            name,
            ..
        } = request;
        let expected = Expected::of(kind);
        let patch = if request.verb == Verb::Patch {
            Some(Patch::decode(request)?)
        } else {
            None
        };
        inner.verb = Verb::Update;
        for attempt in 1.. {
            let current = self
                .exact(&request.user, &inner.kind, namespace, name)
                .await?;
            let old = current.map(|current| from_stored(translation, kind, current.value));
            let (mut object, warnings) = match (&patch, &old) {
                (None, _) => self.decode_object(request)?,
                (Some(_), None) => {
                    return Err(StatusError::not_found(&kind.as_group_resource(), name));
                }
                (Some(patch), Some(old)) => patch.apply(old, expected)?,
            };
            codec::default(kind, &mut object);
            self.validate_in_own_words(request, &object, old.as_ref())?;
            // A patch is of the state that it was applied to, unless it names another.
            let is_own_version = old
                .is_some_and(|old| meta::resource_version(&old) == meta::resource_version(&object));
            inner.body = body(translation, object);
            match Box::pin(self.dispatch(&inner)).await {
                Err(error)
                    if error.reason() == Reason::Conflict && patch.is_some() && is_own_version =>
                {
                    if attempt == ATTEMPTS {
                        return Err(error);
                    }
                }
                response => return Ok((response?, warnings)),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// The rules that the kind has beyond those of the stored one: `validate` is for new objects,
    /// `validate_update` for others.
    fn validate_in_own_words(
        self: &Arc<Pipeline>,
        request: &Request,
        object: &Value,
        old: Option<&Value>,
    ) -> Result<(), StatusError> {
        let (cluster, now) = (self.cluster(), time::now_seconds());
        let context = self.context(request, &cluster, &now);
        let strategy = &request.kind.strategy;
        let errors = match old {
            Some(old) => strategy.validate_update(&context, object, old),
            None => strategy.validate(&context, object),
        };
        validation::refuse(&context, object, errors)
    }
}

fn shown(
    kind: &Arc<Kind>,
    translation: &Translation,
    content: Content,
) -> Result<Content, StatusError> {
    Ok(match content {
        Content::Object(json) => {
            let value: Value = serde_json::from_slice(&json).map_err(StatusError::internal)?;
            // What a delete says when nothing is left.
            if value["kind"] == "Status" {
                return Ok(Content::Object(json));
            }
            Content::Object(from_stored(translation, kind, value).to_string().into())
        }
        Content::List(listing) => Content::List(listing.translated(kind, translation)),
        Content::Watch(mut watch) => {
            watch.kind = kind.clone();
            Content::Watch(watch)
        }
    })
}

/// A request's body with the object as it is stored, which needs no names.
fn body(translation: &Translation, object: Value) -> Body {
    let mut stored = (translation.to_stored)(object);
    for field in ["apiVersion", "kind"] {
        stored
            .as_object_mut()
            .and_then(|members| members.shift_remove(field));
    }
    Body {
        bytes: stored.to_string().into(),
        content_type: String::new(),
    }
}
