//! A kind's versions as managed fields need them: translated here, or converted by a definition's
//! webhook.

use std::borrow::Cow;
use std::sync::Arc;

use apiserver_cluster::request::Request;
use apiserver_registry::{Kind, Registry, Translation};
use apiserver_schema::managed_fields::{SchemaNode, Versions};
use apiserver_validation::fields::FieldsMut;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::codec::Expected;

/// The version in which a client wrote, among the others.
pub(super) struct Spoken<'a> {
    registry: &'a Registry,
    request: &'a Request,
    pub kind: Arc<Kind>,
}

impl<'a> Spoken<'a> {
    pub fn of(registry: &'a Registry, request: &'a Request) -> Spoken<'a> {
        let mut spoken = Spoken {
            registry,
            request,
            kind: request.kind.clone(),
        };
        if let Some(kind) = request
            .options
            .translated_from
            .as_ref()
            .and_then(|version| spoken.translated(version))
        {
            spoken.kind = kind;
        }
        spoken
    }

    /// The built-in kind of that version, if it is the request's in other words.
    fn translated(&self, api_version: &str) -> Option<Arc<Kind>> {
        let (stored, (group, version)) = (&self.request.kind, split(api_version));
        let kind = self.registry.served(group, version, &stored.resource)?;
        (kind.translation?.stored == (&stored.group, &stored.version)).then_some(kind)
    }

    /// An object of the request's kind in the client's words. One that is not there yet is empty in
    /// all.
    pub fn shown<'o>(&self, object: &'o Value) -> Cow<'o, Value> {
        match self
            .kind
            .translation
            .filter(|_| object.get("metadata").is_some())
        {
            Some(translation) => Cow::Owned(from_stored(&translation, &self.kind, object.clone())),
            None => Cow::Borrowed(object),
        }
    }

    /// The other way.
    pub fn stored(&self, mut object: Value) -> Value {
        if let Some(translation) = self.kind.translation {
            object = (translation.to_stored)(object);
            object.put("apiVersion", self.request.kind.api_version());
        }
        object
    }
}

fn split(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

impl Versions for Spoken<'_> {
    fn own(&self) -> SchemaNode<'_> {
        Expected::of(&self.kind).schema_node()
    }

    fn other(&self, api_version: &str) -> Option<SchemaNode<'_>> {
        let is_of = |kind: &Kind| split(api_version) == (&kind.group, &kind.version);
        if is_of(&self.kind) {
            None
        } else if let Some(converter) = self.kind.converter() {
            converter.schema(api_version).map(SchemaNode::Object)
        } else if is_of(&self.request.kind) {
            Some(Expected::of(&self.request.kind).schema_node())
        } else {
            self.translated(api_version)
                .map(|kind| Expected::of(&kind).schema().into())
        }
    }

    async fn convert(
        &self,
        mut objects: Vec<Value>,
        from: &str,
        to: &str,
    ) -> Result<Vec<Value>, StatusError> {
        if let Some(converter) = self.kind.converter() {
            // A part may have lost what a webhook knows an object by.
            for object in &mut objects {
                object.put("apiVersion", from);
                object.put("kind", &*self.kind.kind);
                meta::set_text(object, "name", &self.request.name);
                meta::set_text(object, "namespace", &self.request.namespace);
            }
            return converter.convert_parts(objects, to).await;
        }
        let translation = |version| self.translated(version)?.translation;
        let steps = [
            translation(from).map(|from| from.to_stored),
            translation(to).map(|to| to.from_stored),
        ];
        for object in &mut objects {
            *object = steps
                .iter()
                .flatten()
                .fold(object.take(), |object, step| step(object));
            object.put("apiVersion", to);
        }
        Ok(objects)
    }
}

/// A stored object in the words of the kind.
pub(super) fn from_stored(translation: &Translation, kind: &Kind, stored: Value) -> Value {
    let mut object = (translation.from_stored)(stored);
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind.clone().into();
    object
}
