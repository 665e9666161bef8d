//! What `why` and `plan` ask of the cluster beside objects: dry runs, and the store's health.

use std::sync::Arc;
use std::time::Duration;

use keelson_objects::status::StatusError;
use serde_json::Value;

use super::View;
use crate::objects::NODES;
use crate::pipeline::{Content, Request};
use crate::storage::{self, health::Health};
use crate::subresources::eviction::surge::{self, Surge};
use crate::user::User;

/// As long as a webhook may take.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(30);

/// In whose name a request is tried.
#[derive(Clone, Copy)]
pub enum Sender {
    Caller,
    /// It only creates, so the response is the caller's own object again.
    Controller,
}

impl View {
    fn tried_by(&self, sender: Sender, mut request: Request) -> Request {
        request.options.dry_run = true;
        request.user = self.caller.user.clone();
        if let Sender::Controller = sender {
            request.user = Arc::new(User::new("system:kube-controller-manager", &[User::AUTHENTICATED]));
            request.verb = crate::registry::Verb::Create;
        }
        request
    }

    /// The object as the write would leave it.
    pub fn dry_run(&self, sender: Sender, request: Request) -> Result<Value, StatusError> {
        let (cluster, request) = (self.caller.cluster.clone(), self.tried_by(sender, request));
        match self.wait(DRY_RUN_TIMEOUT, async move { cluster.call(request).await })?.content {
            Content::Object(json) => serde_json::from_slice(&json).map_err(StatusError::internal),
            _ => Err(StatusError::internal("the response to a write is no object")),
        }
    }

    /// A controller's new object as the admission plugins alone would leave it.
    pub fn admitted(&self, request: Request, mut object: Value) -> Result<Value, StatusError> {
        let (cluster, request) = (self.caller.cluster.clone(), self.tried_by(Sender::Controller, request));
        self.wait(DRY_RUN_TIMEOUT, async move { cluster.admit(&request, &mut object).await.map(|_| object) })
    }

    /// Whether the pod's eviction would wait for a replacement.
    pub fn surges(&self, pod: &Value, is_requested: bool) -> bool {
        matches!(surge::decide(&self.caller.cluster, pod, is_requested), Surge::Wait(_))
    }

    /// Members are named only for whoever may list the nodes.
    pub fn store_health(
        &self,
        with_members: bool,
        limit: Duration,
    ) -> Result<Result<Health, storage::Error>, StatusError> {
        let (store, names_members) = (self.caller.cluster.store().clone(), with_members && self.may_list(NODES, ""));
        self.wait(limit, async move { Ok(store.health(names_members).await) })
    }
}
