//! `keelson trace KIND/NAME`: the timeline of what made an object.
//!
//! The object carries the context of the request that made it (annotation
//! `keelson.dev/traceparent`), and every process keeps its newest spans in files. The API server
//! joins the two, from all machines that took part.

mod timeline;

use keelson_formats::span::SpanRecord;
use keelson_remote::Remote;
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use serde::{Deserialize, Serialize};

/// The API server's response to a trace request: the spans of one trace, collected from all
/// machines.
#[derive(Serialize, Deserialize)]
pub struct Trace {
    /// The trace ID.
    pub trace: String,
    pub spans: Vec<SpanRecord>,
    pub omitted: usize,
    #[serde(default)]
    pub notes: Vec<String>,
}

/// Show the trace of an object as a timeline: from the request through the store, the controllers
/// and the scheduler to running containers
#[derive(clap::Args)]
pub struct Options {
    /// KIND/NAME, such as deployment/test-nginx
    pub object: String,
}

/// Fetches the trace of `object` (KIND/NAME) from the API server and prints it.
pub async fn trace(common: &keelson_remote::Options, object: &str) -> Result<()> {
    let remote = Remote::connect(common).await?;
    let target = remote.resolve(object).await?;
    show(
        remote
            .get(&keelson_remote::keelson_path("trace", &target.query()))
            .await?,
        object,
        common.output,
    )
}

/// Prints a trace as a timeline or as JSON. Fails if it has no spans.
pub fn show(trace: Trace, object: &str, format: Format) -> Result<()> {
    if trace.spans.is_empty() {
        return Err(Error::new(format!(
            "no process remembers the trace {} of {object}",
            trace.trace
        ))
        .listing(trace.notes)
        .hint(
            "processes keep their newest spans only; change the object and run the command again",
        ));
    }
    match format {
        Format::Json => output::json(&trace),
        Format::Text => {
            let mut lines = timeline::draw(object, &trace.trace, &trace.spans);
            lines.extend(trace.notes.iter().map(|note| format!("Note: {note}")));
            output::lines(lines)
        }
    }
}
