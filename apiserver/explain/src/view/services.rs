//! What `plan` asks of the cluster beside objects: dry runs, and the store's voters.

use std::sync::Arc;
use std::time::Duration;

use apiserver_admission::assumed::Assumed;
use apiserver_cache::converted;
use apiserver_cluster::request::{Content, Request};
use apiserver_handlers::subresources::eviction::surge;
use apiserver_handlers::subresources::eviction::surge::Surge;
use apiserver_pipeline::Attributes;
use apiserver_pipeline::admission::{Subject, Warnings};
use apiserver_registry::user::User;
use apiserver_registry::{Kind, Verb};
use apiserver_validation::fields::Fields;
use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use serde_json::{Value, json};

use super::View;
use crate::objects::PODS;

/// As long as a webhook may take.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(30);

/// The identity under which a dry run is sent.
#[derive(Clone, Copy)]
pub enum Sender {
    Caller,
    /// The controller manager. Only its creates return a response, which is the caller's own object
    /// again.
    Controller,
    Scheduler,
}

impl View {
    fn tried_by(&self, sender: Sender, mut request: Request) -> Request {
        request.options.dry_run = true;
        request.user = match sender {
            Sender::Caller => self.caller.user.clone(),
            Sender::Controller => Arc::new(User::new(
                "system:kube-controller-manager",
                &[User::AUTHENTICATED],
            )),
            Sender::Scheduler => {
                Arc::new(User::new("system:kube-scheduler", &[User::AUTHENTICATED]))
            }
        };
        request
    }

    /// The object as the write would leave it, after a plan's earlier writes.
    pub fn dry_run(
        &self,
        assumed: Arc<Assumed>,
        sender: Sender,
        mut request: Request,
    ) -> Result<Value, StatusError> {
        if !matches!(sender, Sender::Caller) {
            request.verb = Verb::Create;
        }
        let (cluster, request) = (self.caller.cluster.clone(), self.tried_by(sender, request));
        match self
            .wait(
                DRY_RUN_TIMEOUT,
                assumed.during(async move { cluster.call(request).await }),
            )?
            .content
        {
            Content::Object(json) => serde_json::from_slice(&json).map_err(StatusError::internal),
            _ => Err(StatusError::internal(
                "the response to a write is no object",
            )),
        }
    }

    /// A controller's new object as the admission plugins alone would leave it.
    pub fn admitted(
        &self,
        assumed: Arc<Assumed>,
        request: Request,
        mut object: Value,
    ) -> Result<Value, StatusError> {
        let (cluster, request) = (
            self.caller.cluster.clone(),
            self.tried_by(Sender::Controller, request),
        );
        let admitting = async move { cluster.admit(&request, &mut object).await.map(|_| object) };
        self.wait(DRY_RUN_TIMEOUT, assumed.during(admitting))
    }

    /// Asks the admission plugins alone. An error may quote the stored object, so it is only for
    /// who may read that.
    pub fn admit_deletion(
        &self,
        assumed: Arc<Assumed>,
        sender: Sender,
        kind: &Arc<Kind>,
        object: &Value,
    ) -> Result<(), StatusError> {
        let (cluster, namespace, name) = (
            self.caller.cluster.clone(),
            meta::namespace(object),
            meta::name(object),
        );
        let Some(stored) = cluster.cache().get(kind, namespace, name) else {
            return Ok(());
        };
        let request = self.tried_by(sender, Request::own(Verb::Delete, kind, namespace, name));
        let admitting = async move {
            let stored = converted::one(&request.kind, stored).await?.value()?;
            let (mut nothing, warnings, now) =
                (Value::Null, Warnings::default(), time::now_seconds());
            let subject = Subject::deleted(&request.name, &mut nothing, &stored);
            let mut attributes = Attributes::new(&request, subject, &cluster, &warnings, &now);
            apiserver_pipeline::admission_chain(&cluster)
                .admit(&mut attributes)
                .await?;
            apiserver_pipeline::admission_chain(&cluster)
                .validate(&attributes)
                .await
        };
        self.wait(DRY_RUN_TIMEOUT, assumed.during(admitting))
    }

    /// Asks the admission plugins alone, in the caller's name.
    pub fn admit_eviction(&self, pod: &Value) -> Result<(), StatusError> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let mut request = Request::own(Verb::Create, &self.kind(PODS)?, namespace, name);
        request.subresource = "eviction".to_owned();
        let (cluster, request) = (
            self.caller.cluster.clone(),
            self.tried_by(Sender::Caller, request),
        );
        let mut eviction =
            json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
        self.wait(DRY_RUN_TIMEOUT, async move {
            cluster.admit(&request, &mut eviction).await.map(drop)
        })
    }

    /// The store's voters by name, each with whether it responds. Empty if the store does not say.
    pub fn voters(&self, limit: Duration) -> Vec<(String, bool)> {
        let store = self.caller.cluster.store().clone();
        let members = self
            .wait(limit, async move { Ok(json!(store.members().await?)) })
            .unwrap_or_default();
        let voters = members
            .as_array()
            .into_iter()
            .flatten()
            .filter(|member| member.text("role") != "learner");
        voters
            .map(|voter| {
                (
                    voter.text("name").to_owned(),
                    voter.text("role") != "unreachable",
                )
            })
            .collect()
    }

    /// Whether the pod's eviction would wait for a replacement.
    pub fn surges(&self, pod: &Value, is_requested: bool) -> bool {
        matches!(
            surge::decide(&self.caller.cluster, pod, is_requested),
            Surge::Wait(_)
        )
    }
}
