//! `keelson trace KIND/NAME`: the timeline of what made an object.
//!
//! The object carries the context of the request that made it (annotation `keelson.dev/traceparent`), and every process
//! keeps its newest spans in files. The API server joins the two, from all machines that took part.

mod timeline;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Pod, Service};
use keelson_client::{Client, Object};
use keelson_process::telemetry::{SpanRecord, read_spans};
use serde::{Deserialize, Serialize};

use crate::api;
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::output::{self, Format};
use crate::remote::{self, Remote};

const ANNOTATION: &str = "keelson.dev/traceparent";

#[derive(Serialize, Deserialize)]
struct Trace {
    trace: String,
    spans: Vec<SpanRecord>,
    omitted: usize,
    #[serde(default)]
    notes: Vec<String>,
}

pub async fn trace(options: &remote::Options, object: &str) -> Result<()> {
    let trace = match options.machine().filter(|layout| !layout.kubeconfig("admin").exists()) {
        Some(layout) => of_worker(&layout, object, options.namespace.as_deref().unwrap_or("default")).await?,
        None => {
            let remote = Remote::connect(options).await?;
            let target = remote.resolve(object).await?;
            remote.get(&remote::keelson_path("trace", &target.query())).await?
        }
    };
    if trace.spans.is_empty() {
        return Err(Error::new(format!("no process remembers the trace {} of {object}", trace.trace))
            .listing(trace.notes)
            .hint("processes keep their newest spans only; change the object and run the command again"));
    }
    match options.output {
        Format::Json => output::json(&trace),
        Format::Text => {
            let mut lines = timeline::draw(object, &trace.trace, &trace.spans);
            lines.extend(trace.notes.iter().map(|note| format!("Note: {note}")));
            output::lines(lines)
        }
    }
}

/// A worker has no kubeconfig for the REST API. Its node's identity gets the trace ID over gRPC, and the spans are its own.
async fn of_worker(layout: &Layout, object: &str, namespace: &str) -> Result<Trace> {
    let (kind, name) = remote::split_object(object)?;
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
            return Err(Error::new(format!("a worker's own identity cannot read objects of kind {kind}"))
                .hint("give --kubeconfig, or run the command on a server"));
        }
    };
    let (trace, directory) = (traceparent.split('-').nth(1).unwrap_or_default().to_owned(), layout.traces());
    let spans = read_spans(&directory, &trace).map_err(|error| Error::file("read", &directory, error))?;
    let note = "These are this machine's spans. For all of them, give --kubeconfig or run the command on a server.";
    Ok(Trace { trace, spans, omitted: 0, notes: vec![note.to_owned()] })
}

async fn traceparent<K: Object>(client: &Client, namespace: &str, name: &str) -> Result<String> {
    let object = client
        .namespaced::<K>(namespace)
        .get(name)
        .await
        .map_err(|error| Error::tried(format!("get {name}"), error))?;
    let annotations = object.metadata().annotations.as_ref();
    annotations
        .and_then(|annotations| annotations.get(ANNOTATION))
        .cloned()
        .ok_or_else(|| Error::new(format!("{name} carries no trace: it was made while tracing was off")))
}
