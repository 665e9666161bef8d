//! `GET /keelson/v1/trace`: the spans of the request that last changed an object's spec, from all machines that took part.
//!
//! A client chooses its own trace IDs, so one trace may touch many namespaces. Each span is shown only to who may read its object.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use keelson_objects::{meta, status::StatusError};
use keelson_process::telemetry::SpanRecord;
use serde::Serialize;

use super::Explain;
use super::objects::mentions;
use super::spans::{Gathered, MOST_SPANS};
use crate::cache::Entry;
use crate::caller::{Caller, Parameters};

/// The attributes by which components name a span's object as `<namespace>/<name>`, with its group and resource.
const SUBJECTS: [(&str, &str, &str); 6] = [
    ("pod", "", "pods"),
    ("deployment", "apps", "deployments"),
    ("replicaset", "apps", "replicasets"),
    ("statefulset", "apps", "statefulsets"),
    ("daemonset", "apps", "daemonsets"),
    ("job", "batch", "jobs"),
];

#[derive(Serialize)]
pub struct Trace {
    trace: String,
    /// By their start.
    spans: Vec<SpanRecord>,
    /// How many more there are than are sent.
    omitted: usize,
    /// What is missing.
    notes: Vec<String>,
}

pub async fn trace(caller: &Caller, explain: &Explain, parameters: &Parameters) -> Result<Trace, StatusError> {
    let (kind, entry) = parameters.object(caller).await?;
    if !kind.traced {
        let kinds = caller.cluster.registry().kinds().iter().filter(|kind| kind.traced);
        let traced: Vec<&str> = kinds.map(|kind| &*kind.singular).collect();
        let message = format!("objects of kind {} are not traced; these are: {}", kind.singular, traced.join(", "));
        return Err(StatusError::bad_request(message));
    }
    let entry = if kind.kind == "CronJob" { last_run(caller, &entry).await.unwrap_or(entry) } else { entry };
    let trace = trace_of(&entry).ok_or_else(|| {
        StatusError::bad_request(format!("{} carries no trace: it was made while tracing was off", entry.name()))
    })?;
    let mut gathered = Gathered::default();
    gathered.ask_servers(caller, explain, trace).await?;
    gathered.spans = visible(caller, gathered.spans).await;
    let nodes = nodes(caller, entry.namespace(), trace, &gathered.spans).await;
    gathered.ask_nodes(caller, trace, &nodes).await;
    let (mut spans, mut notes) = (visible(caller, gathered.spans).await, gathered.notes);
    let omitted = spans.len().saturating_sub(MOST_SPANS);
    spans.truncate(MOST_SPANS);
    notes.extend((omitted > 0).then(|| format!("Only the first {MOST_SPANS} spans are shown.")));
    Ok(Trace { trace: trace.to_owned(), spans, omitted, notes })
}

/// Each Job of a CronJob begins a trace of its own.
async fn last_run(caller: &Caller, cron_job: &Entry) -> Option<Arc<Entry>> {
    let (uid, jobs) = (meta::uid(&cron_job.value().ok()?).to_owned(), caller.cluster.snapshot("batch", "jobs")?);
    // Their names end in the time at which they were due.
    let last = jobs.in_namespace(cron_job.namespace()).filter(|job| mentions(job, &uid)).last()?.clone();
    caller.may_read("batch", "jobs", last.namespace(), last.name()).await.then_some(last)
}

/// Where the trace's pods ran, as far as the caller may read them. The scheduler's spans know those that are gone.
async fn nodes(caller: &Caller, namespace: &str, trace: &str, visible: &[SpanRecord]) -> Vec<String> {
    let mut nodes: BTreeSet<String> = visible.iter().filter_map(|span| span.attributes.get("node")).cloned().collect();
    let (kind, pods) = (caller.kind("", "pods"), caller.cluster.snapshot("", "pods"));
    let pods = pods.iter().flat_map(|pods| pods.in_namespace(namespace));
    let traced: Vec<Arc<Entry>> = pods.filter(|pod| trace_of(pod) == Some(trace)).cloned().collect();
    for pod in traced {
        let node = kind.as_ref().ok().and_then(|kind| pod.field(kind, "spec.nodeName")).unwrap_or_default();
        if !node.is_empty() && !nodes.contains(node) && caller.may_read("", "pods", namespace, pod.name()).await {
            nodes.insert(node.to_owned());
        }
    }
    nodes.into_iter().collect()
}

fn trace_of(entry: &Entry) -> Option<&str> {
    entry.traceparent()?.split('-').nth(1)
}

/// Group, resource, namespace and name.
fn subject<'a>(caller: &'a Caller, span: &'a SpanRecord) -> Option<[&'a str; 4]> {
    let attribute = |name: &str| span.attributes.get(name).map(String::as_str);
    if let Some(resource) = attribute("resource") {
        let kind = caller.cluster.registry().kinds().iter().find(|kind| kind.traced && kind.resource == resource)?;
        return Some([&kind.group, resource, attribute("namespace")?, attribute("name")?]);
    }
    SUBJECTS.iter().find_map(|(key, group, resource)| {
        let (namespace, name) = attribute(key)?.split_once('/')?;
        Some([*group, *resource, namespace, name])
    })
}

/// Each span once, by their start. A transaction or a commit of the store names no object, and is shown if its parent is.
async fn visible(caller: &Caller, mut spans: Vec<SpanRecord>) -> Vec<SpanRecord> {
    let mut seen = HashSet::new();
    spans.retain(|span| seen.insert(span.span.clone()));
    spans.sort_by_key(|span| (span.start, span.end));
    let (mut decided, mut shown) = (HashMap::new(), HashSet::new());
    for span in &spans {
        let Some(key @ [group, resource, namespace, name]) = subject(caller, span) else { continue };
        let is_readable = match decided.get(&key) {
            Some(is_readable) => *is_readable,
            None => caller.may_read(group, resource, namespace, name).await,
        };
        decided.insert(key, is_readable);
        if is_readable {
            shown.insert(span.span.clone());
        }
    }
    for step in ["store transaction", "raft commit"] {
        for span in spans.iter().filter(|span| span.name == step) {
            if span.parent.as_ref().is_some_and(|parent| shown.contains(parent)) {
                shown.insert(span.span.clone());
            }
        }
    }
    spans.retain(|span| shown.contains(&span.span));
    spans
}
