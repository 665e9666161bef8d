//! Where a policy's parameters come from: objects of a kind that it names, by a binding's choice.

use std::fmt;
use std::sync::Arc;

use apiserver_cache::{Entry, converted};
use apiserver_cluster::Cluster;
use apiserver_pipeline::Attributes;
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_objects::selector::label::Selector;
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::assumed;

/// ParamKind
pub struct ParameterKind {
    api_version: String,
    kind: String,
}

impl ParameterKind {
    pub fn new(reference: &Value) -> ParameterKind {
        let text = |field| reference.text(field).to_owned();
        ParameterKind {
            api_version: text("apiVersion"),
            kind: text("kind"),
        }
    }

    pub fn find(&self, cluster: &Cluster) -> Option<Arc<Kind>> {
        let (group, version) = meta::split_api_version(&self.api_version);
        cluster
            .registry()
            .present()
            .find_kind(group, version, &self.kind)
            .cloned()
    }
}

impl fmt::Display for ParameterKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.api_version.contains('/') {
            ""
        } else {
            "/"
        };
        write!(f, "{slash}{}, Kind={}", self.api_version, self.kind)
    }
}

/// One object that a policy is evaluated with, or none. It is parsed only for its turn, since a
/// selector may choose many large ones.
pub struct Parameter(Option<Arc<Entry>>);

impl Parameter {
    /// Returns the object as expressions see it, or null.
    pub fn value(&self) -> Result<Value, StatusError> {
        self.0
            .as_ref()
            .map_or(Ok(Value::Null), |entry| entry.value())
    }
}

/// The parameters that a binding's `paramRef` chooses. A policy without any is asked once, with
/// null.
///
/// # Errors
/// Why there are none where there must be some.
pub async fn collect(
    attributes: &Attributes<'_>,
    kind: Option<&Arc<Kind>>,
    reference: &Value,
) -> Result<Vec<Parameter>, String> {
    let Some(kind) = kind.filter(|_| !reference.is_null()) else {
        return Ok(vec![Parameter(None)]);
    };
    let given = reference.text("namespace");
    let namespace = if !kind.namespaced() {
        ""
    } else if given.is_empty() {
        attributes.home()
    } else {
        given
    };
    if kind.namespaced() && namespace.is_empty() {
        return Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".to_owned());
    }
    if !kind.namespaced() && !given.is_empty() {
        return Err(
            "paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned(),
        );
    }
    let (cache, resource) = (attributes.cluster.cache(), (&*kind.group, &*kind.resource));
    let mut chosen = match reference.text("name") {
        "" => {
            let selector = Selector::from_value(reference.sub("selector"))
                .map_err(|error| error.to_string())?;
            let mut all: Vec<_> = cache
                .snapshot(kind)
                .in_namespace(namespace)
                .cloned()
                .collect();
            assumed::lay_over(&mut all, resource, namespace);
            all.retain(|entry| selector.matches(&**entry));
            all
        }
        name => {
            let assumed = assumed::get(resource.0, resource.1, namespace, name);
            Vec::from_iter(assumed.or_else(|| cache.get(kind, namespace, name)))
        }
    };
    if chosen.is_empty() && reference.text("parameterNotFoundAction") == "Deny" {
        return Err(
            "no params found for policy binding with `Deny` parameterNotFoundAction".to_owned(),
        );
    }
    converted::all(kind, &mut chosen)
        .await
        .map_err(|error| error.to_string())?;
    Ok(chosen
        .into_iter()
        .map(|entry| Parameter(Some(entry)))
        .collect())
}
