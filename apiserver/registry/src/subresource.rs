//! Subresources as data. Status, scale and variants are generic. The others have a handler, which
//! the pipeline looks up by name.

use std::sync::Arc;

use keelson_objects::field::FieldError;
use serde_json::Value;

use super::{Context, Text, Verb};

#[derive(Clone)]
pub struct Subresource {
    /// `status`, `scale`, `binding`, `token`, `log`, ...
    pub name: &'static str,
    /// The kind of its body, for discovery and decoding: ("", "v1", "Binding"). None: the kind of
    /// the main resource.
    pub kind: Option<(&'static str, &'static str, &'static str)>,
    pub verbs: &'static [Verb],
    pub action: Action,
}

#[derive(Clone)]
pub enum Action {
    /// The generic status endpoint.
    Status,
    /// The generic scale endpoint (autoscaling/v1 Scale).
    Scale(ScaleFields),
    /// An update of the main object under other rules (ephemeralcontainers, resize,
    /// namespaces/finalize, approval).
    Variant(Arc<dyn Variant>),
    /// One object in, one out (binding, eviction, token).
    Exchange,
    /// Takes over the connection or streams its response (log, exec, attach, portforward, proxy).
    /// REST listener only.
    Connect,
}

/// Where a kind keeps what Scale shows: paths such as `spec.replicas`.
#[derive(Debug, Clone)]
pub struct ScaleFields {
    pub spec_replicas: Text,
    pub status_replicas: Text,
    /// A LabelSelector object, for ReplicationController a plain map, and for custom kinds its
    /// text. May be empty.
    pub selector: Text,
}

/// Rules for updating the main object through a subresource; GET, PUT and PATCH follow from them.
pub trait Variant: Send + Sync + 'static {
    /// Makes `object` what may be stored: keep from `old` what this endpoint may not change.
    fn prepare(&self, context: &Context<'_>, object: &mut Value, old: &Value);

    fn validate(&self, context: &Context<'_>, object: &Value, old: &Value) -> Vec<FieldError>;
}

impl Subresource {
    pub fn status() -> Subresource {
        Subresource {
            name: "status",
            kind: None,
            verbs: Verb::GET_PATCH_UPDATE,
            action: Action::Status,
        }
    }

    pub fn scale(fields: ScaleFields) -> Subresource {
        let action = Action::Scale(fields);
        Subresource {
            name: "scale",
            kind: Some(("autoscaling", "v1", "Scale")),
            verbs: Verb::GET_PATCH_UPDATE,
            action,
        }
    }

    pub fn variant(
        name: &'static str,
        verbs: &'static [Verb],
        variant: impl Variant,
    ) -> Subresource {
        Subresource {
            name,
            kind: None,
            verbs,
            action: Action::Variant(Arc::new(variant)),
        }
    }

    pub fn exchange(
        name: &'static str,
        kind: (&'static str, &'static str, &'static str),
        verbs: &'static [Verb],
    ) -> Subresource {
        Subresource {
            name,
            kind: Some(kind),
            verbs,
            action: Action::Exchange,
        }
    }

    /// `kind` is what discovery shows: ("", "v1", "PodExecOptions").
    pub fn connect(
        name: &'static str,
        kind: Option<(&'static str, &'static str, &'static str)>,
        verbs: &'static [Verb],
    ) -> Subresource {
        Subresource {
            name,
            kind,
            verbs,
            action: Action::Connect,
        }
    }
}
