//! What the pipeline does for the strategies, plugins and handlers that it calls.

use std::any::Any;
use std::sync::{Arc, LazyLock};

use apiserver_cluster::request::{Reply, Request};
use apiserver_cluster::{Change, Cluster, Requests, Shared};
use apiserver_registry::{Action, Kind};
use async_trait::async_trait;
use bytes::Bytes;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde_json::Value;

use super::admission::{Subject, Warnings};
use super::{Attributes, Chain, Operation, Pipeline, metadata};

/// Returns the plugins that requests pass. It is no method of [`Cluster`], because the plugins
/// depend on that.
pub fn admission_chain(cluster: &Cluster) -> &Chain {
    static NONE: LazyLock<Chain> = LazyLock::new(|| Chain::new(Vec::new()));
    let requests: &dyn Any = cluster.0.as_ref();
    requests
        .downcast_ref::<Pipeline>()
        .map_or(&NONE, |pipeline| &pipeline.admission)
}

#[async_trait]
impl Requests for Pipeline {
    fn shared(&self) -> &Shared {
        &self.shared
    }

    async fn modify(
        &self,
        request: &Request,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        change: &mut Change<'_>,
    ) -> Result<Bytes, StatusError> {
        Pipeline::modify(self, request, kind, namespace, name, change).await
    }

    async fn remove(&self, request: &Request) -> Result<(), StatusError> {
        Pipeline::remove(self, request).await
    }

    async fn call(self: Arc<Self>, request: Request) -> Result<Reply, StatusError> {
        self.handle(request).await
    }

    async fn admit(
        self: Arc<Self>,
        request: &Request,
        body: &mut Value,
    ) -> Result<Vec<String>, StatusError> {
        let action = request
            .kind
            .find_subresource(&request.subresource)
            .map(|subresource| &subresource.action);
        let is_connection = matches!(action, Some(Action::Connect));
        let operation = if is_connection {
            Operation::Connect
        } else {
            Operation::Create
        };
        if !is_connection {
            metadata::fill_namespace(body, request)?;
        }
        let subject = Subject {
            operation,
            name: &request.name,
            object: body,
            old_object: None,
        };
        let (cluster, warnings, now) = (self.cluster(), Warnings::default(), time::now_seconds());
        let mut attributes = Attributes::new(request, subject, &cluster, &warnings, &now);
        self.admission.admit(&mut attributes).await?;
        self.admission.validate(&attributes).await?;
        Ok(warnings.into_vec())
    }
}
