//! `GET /keelson/v1/trace`: the spans of the request that last changed an object's spec, from all
//! machines that took part.
//!
//! A client chooses its own trace IDs, so one trace may touch many namespaces. Each span is shown
//! only to who may read its object.

use std::collections::BTreeSet;
use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_cluster::turns::Turns;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_process::telemetry::SpanRecord;
use serde::Serialize;

use super::Explain;
use super::objects::{JOBS, PODS, mentions};
use super::view::spans::{Collector, MAX_SPANS};

/// The response of the trace endpoint: a trace's ID, and the spans that the caller may see.
#[derive(Serialize)]
pub struct Trace {
    trace: String,
    /// The spans, sorted by start time.
    spans: Vec<SpanRecord>,
    /// How many spans were left out because of the limit.
    omitted: usize,
    /// Explains to the user which spans may be missing, and why.
    notes: Vec<String>,
}

/// Returns the trace of the last spec change of the object that `parameters` name, with the spans
/// from the servers and from its pods' nodes. For a CronJob it uses the latest Job's trace.
#[keelson_process::boxed]
pub async fn trace(
    caller: &Caller,
    explain: &Explain,
    parameters: &Parameters,
) -> Result<Trace, StatusError> {
    static TURNS: Turns = Turns::new(2);
    let _turn = TURNS.take(&caller.user).await;
    let (kind, entry) = parameters.object(caller).await?;
    let mut collector = Collector::new(caller);
    if !kind.traced {
        let kinds = collector
            .registry()
            .kinds()
            .iter()
            .filter(|kind| kind.traced);
        let traced: Vec<&str> = kinds.map(|kind| &*kind.singular).collect();
        let message = format!(
            "objects of kind {} are not traced; these are: {}",
            kind.singular,
            traced.join(", ")
        );
        return Err(StatusError::bad_request(message));
    }
    let entry = if kind.kind == "CronJob" {
        latest_job(&collector, &entry).await.unwrap_or(entry)
    } else {
        entry
    };
    let trace = trace_id(&entry).ok_or_else(|| {
        StatusError::bad_request(format!(
            "{} carries no trace: it was made while tracing was off",
            entry.name()
        ))
    })?;
    collector.ask_servers(explain, trace).await?;
    let nodes = nodes(&collector, entry.namespace(), trace).await;
    collector.ask_nodes(trace, &nodes).await;
    let Collector {
        mut spans,
        mut notes,
        ..
    } = collector;
    let omitted = spans.len().saturating_sub(MAX_SPANS);
    spans.truncate(MAX_SPANS);
    notes.extend((omitted > 0).then(|| format!("Only the first {MAX_SPANS} spans are shown.")));
    Ok(Trace {
        trace: trace.to_owned(),
        spans,
        omitted,
        notes,
    })
}

/// Returns a CronJob's most recent Job. Each Job begins a trace of its own.
async fn latest_job(collector: &Collector<'_>, cron_job: &Entry) -> Option<Arc<Entry>> {
    let uid = meta::uid(&cron_job.value().ok()?).to_owned();
    // The Jobs' names end in their scheduled time, so the last by name is the newest.
    collector
        .chosen(JOBS, cron_job.namespace(), |job| mentions(job, &uid))
        .await
        .pop()
}

/// Returns the nodes on which the trace's pods ran, as far as the caller may read those. The
/// scheduler's spans cover deleted pods.
async fn nodes(collector: &Collector<'_>, namespace: &str, trace: &str) -> Vec<String> {
    let mut nodes = BTreeSet::from_iter(
        collector
            .spans
            .iter()
            .filter_map(|span| span.attributes.get("node"))
            .cloned(),
    );
    let pods = collector
        .chosen(PODS, namespace, |pod| trace_id(pod) == Some(trace))
        .await;
    if let Some(kind) = collector.registry().served_resource(PODS.0, PODS.1) {
        let names = pods
            .iter()
            .filter_map(|pod| pod.field(&kind, "spec.nodeName"));
        nodes.extend(names.filter(|name| !name.is_empty()).map(str::to_owned));
    }
    nodes.into_iter().collect()
}

/// Returns the trace ID from the traceparent that is stored with an object.
fn trace_id(entry: &Entry) -> Option<&str> {
    entry.traceparent()?.split('-').nth(1)
}
