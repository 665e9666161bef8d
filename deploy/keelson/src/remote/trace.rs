//! `keelson trace`, which works on a worker without a kubeconfig too.

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Pod, Service};
use keelson_cli::trace::{self, Trace};
use keelson_client::{Client, Object};
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_objects::meta::TRACEPARENT;
use keelson_process::telemetry::read_spans;
use keelson_terminal::{Error, Result};

use super::Target;

pub async fn trace_here(target: &Target, object: &str) -> Result<()> {
    let machine = target
        .machine()
        .filter(|layout| target.given.as_user.is_none() && !layout.kubeconfig("admin").exists());
    let Some(layout) = machine else {
        return trace::trace(&target.remote(), object).await;
    };
    let trace = of_worker(
        &layout,
        object,
        target.given.namespace.as_deref().unwrap_or("default"),
    )
    .await?;
    trace::show(trace, object, target.given.output)
}

/// A worker has no kubeconfig for the REST API. Its node's identity gets the trace ID over gRPC,
/// and the spans are its own.
async fn of_worker(layout: &Layout, object: &str, namespace: &str) -> Result<Trace> {
    let (kind, name) = keelson_remote::split_object(object)?;
    let client = api::client(layout)?;
    let traceparent = match kind.to_ascii_lowercase().as_str() {
        "pod" | "pods" | "po" => traceparent::<Pod>(&client, namespace, name).await?,
        "deployment" | "deployments" | "deploy" | "deployment.apps" | "deployments.apps" => {
            traceparent::<Deployment>(&client, namespace, name).await?
        }
        "replicaset" | "replicasets" | "rs" | "replicaset.apps" | "replicasets.apps" => {
            traceparent::<ReplicaSet>(&client, namespace, name).await?
        }
        "service" | "services" | "svc" => traceparent::<Service>(&client, namespace, name).await?,
        _ => {
            return Err(Error::new(format!(
                "a worker's own identity cannot read objects of kind {kind}"
            ))
            .hint("give --kubeconfig, or run the command on a server"));
        }
    };
    let (trace, directory) = (
        traceparent.split('-').nth(1).unwrap_or_default().to_owned(),
        layout.traces(),
    );
    let spans =
        read_spans(&directory, &trace).map_err(|error| Error::file("read", &directory, error))?;
    let note = "These are this machine's spans. For all of them, give --kubeconfig or run the command on a server.";
    Ok(Trace {
        trace,
        spans,
        omitted: 0,
        notes: vec![note.to_owned()],
    })
}

async fn traceparent<K: Object>(client: &Client, namespace: &str, name: &str) -> Result<String> {
    let object = client.namespaced::<K>(namespace).get(name).await;
    let object = object.map_err(|error| Error::tried(format!("get {name}"), error))?;
    let annotations = object.metadata().annotations.as_ref();
    annotations
        .and_then(|annotations| annotations.get(TRACEPARENT))
        .cloned()
        .ok_or_else(|| {
            Error::new(format!(
                "{name} carries no trace: it was made while tracing was off"
            ))
        })
}
