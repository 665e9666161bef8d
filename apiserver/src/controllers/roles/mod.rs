//! The roles and bindings that a cluster has from its first second, made and brought up to date at
//! every start, and the rules of roles that consist of others.

mod aggregation;
mod reconcile;

use std::time::Duration;

use apiserver_auth::authorization::{GROUP, policy};
use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use futures::{StreamExt, stream};
use keelson_objects::status::StatusError;
use serde_json::Value;

const PAUSE: Duration = Duration::from_millis(200);
/// Objects that are made at the same time: the store writes them in one go.
const AT_ONCE: usize = 64;

/// Sees that all are there, says so by `made`, and then keeps aggregated roles until the future is
/// dropped.
pub async fn keep(cluster: &Cluster, made: impl FnOnce()) {
    let all: Vec<_> = policy::seeds().collect();
    let ensure = |(resource, namespace, object)| ensure(cluster, resource, namespace, object);
    stream::iter(all)
        .map(ensure)
        .buffer_unordered(AT_ONCE)
        .collect::<()>()
        .await;
    // Aggregate the roles before reporting readiness, because clients that wait for it use them at
    // once.
    aggregation::run(cluster).await;
    made();
    aggregation::keep(cluster).await;
}

async fn ensure(cluster: &Cluster, resource: &'static str, namespace: &'static str, wanted: Value) {
    let Some(kind) = cluster.registry().served_resource(GROUP, resource) else {
        return;
    };
    let name = keelson_objects::meta::name(&wanted);
    let request = Request::to_create(&kind, namespace, name, &wanted);
    loop {
        let outcome = match cluster
            .cached(GROUP, resource, namespace, name)
            .map(|entry| entry.value())
        {
            None => cluster.call(request.clone()).await.map(drop),
            Some(Ok(known)) => update(cluster, &request, known, &wanted).await,
            Some(Err(error)) => Err(error),
        };
        match outcome {
            Ok(()) => return,
            // Another server was faster; it brought the object up to date too.
            Err(error) if error.is_already_exists() => return,
            Err(error) if matches!(error.code(), 400 | 403 | 413 | 422) => {
                tracing::error!(%error, resource, name, "a role of the system is refused");
                return;
            }
            // Its namespace may not be there yet, for example.
            Err(error) => {
                tracing::debug!(%error, resource, name, "cannot create a default RBAC role yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn update(
    cluster: &Cluster,
    request: &Request,
    mut known: Value,
    wanted: &Value,
) -> Result<(), StatusError> {
    if !reconcile::complete(&mut known, wanted) {
        return Ok(());
    }
    let complete = |object: &mut Value| {
        reconcile::complete(object, wanted);
        Ok(())
    };
    cluster
        .modify(
            request,
            &request.kind,
            &request.namespace,
            &request.name,
            complete,
        )
        .await
        .map(drop)
}
