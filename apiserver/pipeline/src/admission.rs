//! The admission surface: what a plugin sees, and the order in which plugins run.
//!
//! Plugins live in the crate `admission`. Mutating calls run in chain order, then the object is
//! defaulted again and validated, then the validating calls run in the same order. A plugin that
//! says through `handles` or `is_idle` that it has no interest costs nothing.

use std::sync::Arc;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_registry::Kind;
use apiserver_registry::user::User;
use apiserver_storage::ExtraOperation;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::MutexGuard;

use super::delete_options::delete_options;
use super::rounds::Rounds;
use crate::metrics::admission::Step;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

impl Operation {
    /// As rules, webhooks and policies call it.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// A request as admission sees it.
pub struct Attributes<'a> {
    pub operation: Operation,
    pub kind: &'a Arc<Kind>,
    /// Empty for the main resource.
    pub subresource: &'a str,
    /// Empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// Empty on a create with generateName until the object is validated, for then the name is
    /// made.
    pub name: &'a str,
    /// The new object; null for Delete.
    pub object: &'a mut Value,
    /// The stored object for Update and Delete.
    pub old_object: Option<&'a Value>,
    pub user: &'a User,
    pub dry_run: bool,
    pub warnings: &'a Warnings,
    pub cluster: &'a Cluster,
    /// RFC 3339 in whole seconds.
    pub now: &'a str,
    /// What came to this.
    pub request: &'a Request,
    pub rounds: Rounds,
}

/// Texts for the Warning header, which validating plugins have, too.
#[derive(Default)]
pub struct Warnings(Mutex<Vec<String>>);

impl Warnings {
    pub fn push(&self, text: impl Into<String>) {
        self.0.lock().push(text.into());
    }

    pub fn into_vec(self) -> Vec<String> {
        self.0.into_inner()
    }
}

/// What a request says of itself comes from there; the rest changes on its way.
pub struct Subject<'a> {
    pub operation: Operation,
    pub name: &'a str,
    pub object: &'a mut Value,
    pub old_object: Option<&'a Value>,
}

impl<'a> Subject<'a> {
    pub fn created(name: &'a str, object: &'a mut Value) -> Subject<'a> {
        Subject {
            operation: Operation::Create,
            name,
            object,
            old_object: None,
        }
    }

    pub fn updated(name: &'a str, object: &'a mut Value, old: &'a Value) -> Subject<'a> {
        Subject {
            operation: Operation::Update,
            name,
            object,
            old_object: Some(old),
        }
    }

    /// `nothing` is null.
    pub fn deleted(name: &'a str, nothing: &'a mut Value, old: &'a Value) -> Subject<'a> {
        Subject {
            operation: Operation::Delete,
            name,
            object: nothing,
            old_object: Some(old),
        }
    }
}

impl<'a> Attributes<'a> {
    pub fn new(
        request: &'a Request,
        subject: Subject<'a>,
        cluster: &'a Cluster,
        warnings: &'a Warnings,
        now: &'a str,
    ) -> Attributes<'a> {
        let Subject {
            operation,
            name,
            object,
            old_object,
        } = subject;
        Attributes {
            operation,
            kind: &request.kind,
            subresource: &request.subresource,
            namespace: &request.namespace,
            name,
            object,
            old_object,
            user: &request.user,
            dry_run: request.options.dry_run,
            warnings,
            cluster,
            now,
            request,
            rounds: Rounds::default(),
        }
    }

    /// The namespace that it is about, for a namespace is in itself.
    pub fn home(&self) -> &str {
        let is_namespace = self.kind.group.is_empty() && self.kind.resource == "namespaces";
        if is_namespace {
            self.name
        } else {
            self.namespace
        }
    }

    /// CreateOptions, UpdateOptions or DeleteOptions; null for a connection.
    pub fn options(&self) -> Value {
        let mut options = json!({ "kind": "", "apiVersion": "meta.k8s.io/v1" });
        let mut set = |field: &str, value: Value| options[field] = value;
        match self.operation {
            Operation::Connect => return Value::Null,
            Operation::Delete => {
                set("kind", "DeleteOptions".into());
                let given = delete_options(self.request).unwrap_or_default();
                let preconditions = [
                    ("uid", given.uid),
                    ("resourceVersion", given.resource_version),
                ];
                let preconditions = preconditions
                    .into_iter()
                    .filter_map(|(name, value)| Some((name, value?)));
                let preconditions: serde_json::Map<String, Value> = preconditions
                    .map(|(name, value)| (name.to_owned(), value.into()))
                    .collect();
                if !preconditions.is_empty() {
                    set("preconditions", preconditions.into());
                }
                let given = [
                    (
                        "gracePeriodSeconds",
                        given.grace_period_seconds.map(Value::from),
                    ),
                    ("orphanDependents", given.orphan_dependents.map(Value::from)),
                    (
                        "propagationPolicy",
                        given.propagation_policy.map(Value::from),
                    ),
                ];
                given.into_iter().for_each(|(field, value)| {
                    value.into_iter().for_each(|value| set(field, value))
                });
            }
            Operation::Create | Operation::Update => {
                set(
                    "kind",
                    if self.operation == Operation::Create {
                        "CreateOptions"
                    } else {
                        "UpdateOptions"
                    }
                    .into(),
                );
                let asked = &self.request.options;
                for (field, text) in [
                    ("fieldManager", &asked.field_manager),
                    ("fieldValidation", &asked.field_validation),
                ] {
                    if !text.is_empty() {
                        set(field, text.as_str().into());
                    }
                }
            }
        }
        if self.dry_run {
            set("dryRun", json!(["All"]));
        }
        options
    }
}

/// What is stored together with an object, or not at all.
#[derive(Default)]
pub struct Extras {
    pub extra_operations: Vec<ExtraOperation>,
    /// Held until the object is stored.
    pub turns: Vec<MutexGuard<'static, ()>>,
}

#[async_trait]
pub trait Plugin: Send + Sync + 'static {
    /// Upstream's name of the plugin, as `--enable-admission-plugins` spells it.
    fn name(&self) -> &'static str;

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool;

    /// Nothing is configured for which it would do anything.
    fn is_idle(&self, _cluster: &Cluster) -> bool {
        false
    }

    /// May change `attributes.object`.
    async fn admit(&self, _attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        Ok(())
    }

    /// Sees the final object and must not change it.
    async fn validate(&self, _attributes: &Attributes<'_>) -> Result<(), StatusError> {
        Ok(())
    }

    /// [`extras`](Plugin::extras) is to be asked.
    fn has_company(&self) -> bool {
        false
    }

    /// Called when everybody has agreed, just before the object is stored; and again if others were
    /// faster.
    async fn extras(&self, _attributes: &Attributes<'_>) -> Result<Extras, StatusError> {
        Ok(Extras::default())
    }
}

/// The plugins in their order.
#[derive(Default, Clone)]
pub struct Chain {
    plugins: Vec<Arc<dyn Plugin>>,
    keeps_defaults: bool,
}

impl Chain {
    pub fn new(plugins: Vec<Arc<dyn Plugin>>) -> Chain {
        Chain {
            plugins,
            keeps_defaults: false,
        }
    }

    /// Builds the chain of this server's own plugins. Like upstream's, they add only complete
    /// values, and apply defaults to what a webhook or policy changed.
    pub fn built_in(plugins: Vec<Arc<dyn Plugin>>) -> Chain {
        Chain {
            plugins,
            keeps_defaults: true,
        }
    }

    /// True when the object must be defaulted again.
    pub async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<bool, StatusError> {
        let called = self.admit_once(attributes).await?;
        if attributes.rounds.begin_second() {
            self.admit_once(attributes).await?;
        }
        Ok(called && !self.keeps_defaults)
    }

    async fn admit_once(&self, attributes: &mut Attributes<'_>) -> Result<bool, StatusError> {
        let (mut called, mut step) = (false, Step::begin(attributes.operation.name(), true));
        for plugin in &self.plugins {
            if is_concerned(plugin.as_ref(), attributes) {
                step.plugin(plugin.name(), plugin.admit(attributes).await)?;
                called = true;
            }
        }
        Ok(called)
    }

    /// Everybody takes turns in chain order, so nobody waits for who waits for him.
    pub async fn extras(&self, attributes: &Attributes<'_>) -> Result<Extras, StatusError> {
        let mut all = Extras::default();
        for plugin in self.plugins.iter().filter(|plugin| plugin.has_company()) {
            if is_concerned(plugin.as_ref(), attributes) {
                let extras = plugin.extras(attributes).await?;
                all.extra_operations.extend(extras.extra_operations);
                all.turns.extend(extras.turns);
            }
        }
        Ok(all)
    }

    pub async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let mut step = Step::begin(attributes.operation.name(), false);
        for plugin in &self.plugins {
            if is_concerned(plugin.as_ref(), attributes) {
                step.plugin(plugin.name(), plugin.validate(attributes).await)?;
            }
        }
        Ok(())
    }
}

fn is_concerned(plugin: &dyn Plugin, attributes: &Attributes<'_>) -> bool {
    plugin.handles(
        attributes.operation,
        attributes.kind,
        attributes.subresource,
    ) && !plugin.is_idle(attributes.cluster)
}
