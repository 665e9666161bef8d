//! `GET /keelson/v1/trace`: the spans of the request that last changed an object's spec, as far as this machine's processes have them.
//!
//! A client chooses its own trace IDs, so one trace may touch many namespaces. Each span is shown only to who may read its object.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_objects::{meta, status::StatusError};
use keelson_process::telemetry::{SpanRecord, read_spans};
use serde::Serialize;
use tokio::sync::Semaphore;

use super::Explain;
use super::objects::mentions;
use crate::cache::Entry;
use crate::caller::{Caller, Parameters};

const MOST_SPANS: usize = 10_000;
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
    let trace =
        entry.traceparent().and_then(|parent| parent.split('-').nth(1)).map(str::to_owned).ok_or_else(|| {
            StatusError::bad_request(format!("{} carries no trace: it was made while tracing was off", entry.name()))
        })?;
    let mut spans = read(explain, trace.clone()).await?;
    let omitted = spans.len().saturating_sub(MOST_SPANS);
    spans.truncate(MOST_SPANS);
    Ok(Trace { trace, spans: visible(caller, spans).await, omitted })
}

/// Each Job of a CronJob begins a trace of its own.
async fn last_run(caller: &Caller, cron_job: &Entry) -> Option<Arc<Entry>> {
    let (uid, jobs) = (meta::uid(&cron_job.value().ok()?).to_owned(), caller.cluster.snapshot("batch", "jobs")?);
    // Their names end in the time at which they were due.
    let last = jobs.in_namespace(cron_job.namespace()).filter(|job| mentions(job, &uid)).last()?.clone();
    caller.may_read("batch", "jobs", last.namespace(), last.name()).await.then_some(last)
}

/// The files hold up to 16 MiB for each process, so one request at a time reads them.
async fn read(explain: &Explain, trace: String) -> Result<Vec<SpanRecord>, StatusError> {
    static READERS: Semaphore = Semaphore::const_new(1);
    let Some(directory) = explain.traces.clone() else { return Ok(Vec::new()) };
    let permit = READERS.acquire().await.map_err(StatusError::internal)?;
    let reading = tokio::task::spawn_blocking(move || (read_spans(&directory, &trace), permit).0);
    reading.await.map_err(StatusError::internal)?.map_err(StatusError::internal)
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

/// A span that names no object, such as a commit of the store, is shown if its parent is.
async fn visible(caller: &Caller, mut spans: Vec<SpanRecord>) -> Vec<SpanRecord> {
    let mut decided = HashMap::new();
    let mut shown = HashSet::new();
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
    spans.retain(|span| {
        let follows_parent =
            || subject(caller, span).is_none() && span.parent.as_ref().is_some_and(|it| shown.contains(it));
        shown.contains(&span.span) || follows_parent()
    });
    spans
}
