//! `keelson trace KIND/NAME`: the timeline of what made an object.
//!
//! The object carries the context of the request that made it (annotation `keelson.dev/traceparent`), and every process
//! keeps its newest spans in files. The API server joins the two for its machine; root on another machine sees that one's spans too.

mod timeline;

use std::collections::HashSet;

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

#[derive(Default, Serialize, Deserialize)]
struct Trace {
    trace: String,
    spans: Vec<SpanRecord>,
    omitted: usize,
}

pub async fn trace(options: &remote::Options, object: &str) -> Result<()> {
    let machine = options.machine();
    let has_admin = machine.as_ref().is_none_or(|layout| layout.kubeconfig("admin").exists());
    let mut trace = match &machine {
        Some(layout) if !has_admin => {
            of_worker(layout, object, options.namespace.as_deref().unwrap_or("default")).await?
        }
        _ => {
            let remote = Remote::connect(options).await?;
            let target = remote.resolve(object).await?;
            remote.get(&remote::keelson_path("trace", &target.query())).await?
        }
    };
    if let Some(layout) = machine {
        let directory = layout.traces();
        let own = read_spans(&directory, &trace.trace).map_err(|error| Error::file("read", &directory, error))?;
        let known: HashSet<String> = trace.spans.iter().map(|span| span.span.clone()).collect();
        trace.spans.extend(own.into_iter().filter(|span| !known.contains(&span.span)));
        trace.spans.sort_by_key(|span| (span.start, span.end));
        trace.omitted = 0;
    }
    if trace.spans.is_empty() {
        return Err(Error::new(format!("no process remembers the trace {} of {object}", trace.trace))
            .hint("processes keep their newest spans only; act on the object and look again"));
    }
    match options.output {
        Format::Json => output::json(&trace),
        Format::Text => output::lines(timeline::draw(object, &trace.trace, &trace.spans)),
    }
}

/// A worker has no kubeconfig for the REST API. Its node's identity gets the trace ID over gRPC.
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
    Ok(Trace { trace: traceparent.split('-').nth(1).unwrap_or_default().to_owned(), ..Trace::default() })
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
