//! Spans in files: one JSON line a span, `<dir>/<process>.jsonl`, with one older file beside it.
//!
//! Processes of one kind on one machine each have a directory of their own. A file survives the
//! process, so a trace shows what a killed process did. Together the two files of a process stay
//! under [`MAX_FILE_BYTES`] × 2 bytes; what no longer fits is the oldest.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use keelson_formats::span::SpanRecord;
use opentelemetry::trace::Status;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;

/// A span file is rotated once it exceeds this size.
const MAX_FILE_BYTES: u64 = 8 << 20;

/// Reads the spans of one trace from all span files in and below `directory`, sorted by start time.
/// Damaged lines are skipped.
pub fn read_spans(directory: &Path, trace: &str) -> std::io::Result<Vec<SpanRecord>> {
    let mut spans = Vec::new();
    collect_spans(directory, trace, &mut spans)?;
    spans.sort_by_key(|span| (span.start, span.end));
    Ok(spans)
}

/// Appends the trace's spans from the files in `directory` and its subdirectories to `spans`.
fn collect_spans(
    directory: &Path,
    trace: &str,
    spans: &mut Vec<SpanRecord>,
) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            collect_spans(&path, trace, spans)?;
            continue;
        }
        let is_span_file = path
            .extension()
            .is_some_and(|extension| extension == "jsonl" || extension == "old");
        if !is_span_file {
            continue;
        }
        for line in BufReader::new(File::open(&path)?).split(b'\n') {
            // A damaged line must not hide the others.
            let Ok(line) = String::from_utf8(line?) else {
                continue;
            };
            // A cheap check before the parse: most lines belong to other traces.
            if !line.contains(trace) {
                continue;
            }
            if let Ok(span) = serde_json::from_str::<SpanRecord>(&line)
                && span.trace == trace
            {
                spans.push(span);
            }
        }
    }
    Ok(())
}

/// A span exporter that appends JSON lines to a file, and rotates that file.
#[derive(Debug)]
pub(super) struct SpanFile {
    process: String,
    path: PathBuf,
    file: Mutex<OpenFile>,
}

/// The file that spans are appended to, and its current size.
#[derive(Debug)]
struct OpenFile {
    file: File,
    size: u64,
}

impl SpanFile {
    /// Opens `<directory>/<process>.jsonl` for appending, and creates it if necessary.
    pub(super) fn create(directory: &Path, process: &str) -> std::io::Result<Self> {
        std::fs::create_dir_all(directory)?;
        let path = directory.join(format!("{process}.jsonl"));
        let file = Mutex::new(open(&path)?);
        Ok(Self {
            process: process.to_owned(),
            path,
            file,
        })
    }

    /// Appends the spans to the file, after rotating it if it is full.
    fn write(&self, batch: &[SpanData]) -> std::io::Result<()> {
        let mut lines = Vec::with_capacity(batch.len() * 256);
        for span in batch {
            serde_json::to_writer(&mut lines, &self.record(span))?;
            lines.push(b'\n');
        }
        let mut open_file = self.file.lock();
        if open_file.size > MAX_FILE_BYTES {
            keelson_files::Volatile.rename(&self.path, &self.path.with_extension("old"))?;
            *open_file = open(&self.path)?;
        }
        open_file.file.write_all(&lines)?;
        open_file.size += lines.len() as u64;
        Ok(())
    }

    /// Converts a span of the SDK to the form that is stored.
    fn record(&self, span: &SpanData) -> SpanRecord {
        let parent = span.parent_span_id;
        SpanRecord {
            trace: span.span_context.trace_id().to_string(),
            span: span.span_context.span_id().to_string(),
            parent: (parent != opentelemetry::SpanId::INVALID).then(|| parent.to_string()),
            process: self.process.clone(),
            name: span.name.to_string(),
            start: nanoseconds(span.start_time),
            end: nanoseconds(span.end_time),
            attributes: span
                .attributes
                .iter()
                .map(|attribute| (attribute.key.to_string(), attribute.value.to_string()))
                .collect(),
            error: match &span.status {
                Status::Error { description } => Some(description.to_string()),
                Status::Ok | Status::Unset => None,
            },
        }
    }
}

/// Opens or creates a file for appending, and reads its size.
fn open(path: &Path) -> std::io::Result<OpenFile> {
    let file = OpenOptions::new().create(true).append(true).open(path)?;
    let size = file.metadata()?.len();
    Ok(OpenFile { file, size })
}

/// Converts a time to nanoseconds since the epoch.
fn nanoseconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| {
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    })
}

impl SpanExporter for SpanFile {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.write(&batch).map_err(|error| {
            OTelSdkError::InternalFailure(format!("{}: {error}", self.path.display()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_lines_are_passed_over() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        std::fs::write(
            directory.path().join("agent.jsonl"),
            b"{\"trace\":\"7\xff\n\0\0\0\n{\"trace\":\"7",
        )?;
        assert!(read_spans(directory.path(), "7")?.is_empty());
        Ok(())
    }
}
