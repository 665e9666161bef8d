//! Draws spans as a timeline in text: when each began, how long it took, where it ran, below what
//! caused it.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;

use keelson_formats::span::SpanRecord;

/// Width of the timeline's bar area, in terminal columns.
const BAR_COLUMNS: u64 = 40;
/// A trace of a large rollout has thousands of spans; a terminal shows this many.
const MAX_SHOWN_SPANS: usize = 400;

/// Renders the timeline as lines of text. `spans` must belong to one trace, be sorted by start
/// time, and not be empty.
pub fn draw(object: &str, trace: &str, spans: &[SpanRecord]) -> Vec<String> {
    let begin = spans.iter().map(|span| span.start).min().unwrap_or(0);
    let end = spans.iter().map(|span| span.end).max().unwrap_or(begin);
    let total = (end - begin).max(1);
    let processes: HashSet<&str> = spans.iter().map(|span| span.process.as_str()).collect();
    let mut lines = vec![
        format!("{object}   trace {trace}"),
        format!(
            "{} spans in {} processes, {} from the first to the last",
            spans.len(),
            processes.len(),
            format_duration(total)
        ),
        String::new(),
        format!(
            "{:>10}  {:<40}  {:>9}  {:<12} WHAT",
            "AT", "", "TOOK", "WHERE"
        ),
    ];
    for (depth, span) in in_tree_order(spans).into_iter().take(MAX_SHOWN_SPANS) {
        let bar = draw_bar(
            span.start - begin,
            span.end.saturating_sub(span.start),
            total,
        );
        let bar = if span.error.is_some() {
            bar.replace('■', "✗")
        } else {
            bar
        };
        let (at, took) = (
            format_duration(span.start - begin),
            format_duration(span.end.saturating_sub(span.start)),
        );
        let what = format!(
            "{}{}{}",
            "  ".repeat(depth),
            span.name,
            format_details(span)
        );
        lines.push(format!(
            "{at:>10}  {bar}  {took:>9}  {:<12} {what}",
            span.process
        ));
    }
    if spans.len() > MAX_SHOWN_SPANS {
        lines.push(format!("... and {} more", spans.len() - MAX_SHOWN_SPANS));
    }
    let failed: Vec<&SpanRecord> = spans.iter().filter(|span| span.error.is_some()).collect();
    if let Some(SpanRecord {
        name,
        error: Some(error),
        ..
    }) = failed.last()
    {
        lines.extend([
            String::new(),
            format!(
                "{} of the steps failed, the last being \"{name}\": {error}",
                failed.len()
            ),
        ]);
    }
    lines
}

/// Returns the spans depth-first, each with its depth, and siblings by start time. A span whose
/// parent is unknown is a root.
fn in_tree_order(spans: &[SpanRecord]) -> Vec<(usize, &SpanRecord)> {
    let known: HashSet<&str> = spans.iter().map(|span| span.span.as_str()).collect();
    let mut children: HashMap<&str, Vec<&SpanRecord>> = HashMap::new();
    let mut stack = Vec::new();
    for span in spans {
        match span
            .parent
            .as_deref()
            .filter(|&parent| known.contains(parent) && parent != span.span)
        {
            Some(parent) => children.entry(parent).or_default().push(span),
            None => stack.push((0, span)),
        }
    }
    stack.reverse();
    let mut ordered = Vec::with_capacity(spans.len());
    while let Some((depth, span)) = stack.pop() {
        ordered.push((depth, span));
        let below = children.remove(span.span.as_str()).unwrap_or_default();
        stack.extend(below.into_iter().rev().map(|child| (depth + 1, child)));
    }
    ordered
}

/// Draws a span's bar, padded to [`BAR_COLUMNS`] columns, which stand for `total`. All arguments
/// are nanoseconds.
fn draw_bar(offset: u64, length: u64, total: u64) -> String {
    let column = |at: u64| (u128::from(at) * u128::from(BAR_COLUMNS) / u128::from(total)) as u64;
    let first = column(offset).min(BAR_COLUMNS - 1);
    let last = column(offset + length).clamp(first + 1, BAR_COLUMNS);
    let blank = |count: u64| " ".repeat(count as usize);
    format!(
        "{}{}{}",
        blank(first),
        "■".repeat((last - first) as usize),
        blank(BAR_COLUMNS - last)
    )
}

fn format_duration(nanoseconds: u64) -> String {
    let milliseconds = nanoseconds as f64 / 1e6;
    if milliseconds < 1000.0 {
        format!("{milliseconds:.1} ms")
    } else {
        format!("{:.2} s", milliseconds / 1000.0)
    }
}

/// Formats a span's attributes as ` key=value`, followed by its error if it failed.
fn format_details(span: &SpanRecord) -> String {
    let mut text = String::new();
    for (key, value) in &span.attributes {
        let _ = write!(text, " {key}={value}");
    }
    if let Some(error) = &span.error {
        let _ = write!(text, " FAILED: {error}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(span: &str, parent: Option<&str>, start: u64, end: u64) -> SpanRecord {
        SpanRecord {
            trace: "t".into(),
            span: span.into(),
            parent: parent.map(str::to_owned),
            process: "p".into(),
            name: span.into(),
            start: start * 1_000_000,
            end: end * 1_000_000,
            attributes: Default::default(),
            error: None,
        }
    }

    #[test]
    fn children_stand_below_their_parents_in_time_and_a_lost_parent_makes_a_root() {
        let spans = [
            span("a", None, 0, 10),
            span("b", Some("a"), 1, 2),
            span("d", Some("lost"), 2, 3),
            span("c", Some("a"), 5, 9),
        ];
        let order: Vec<_> = in_tree_order(&spans)
            .into_iter()
            .map(|(depth, span)| (depth, span.name.as_str()))
            .collect();
        assert_eq!(order, [(0, "a"), (1, "b"), (1, "c"), (0, "d")]);
    }

    #[test]
    fn a_bar_is_never_empty_and_never_too_long() {
        for (offset, length) in [(0, 0), (0, 100), (50, 50), (100, 0), (99, 1)] {
            let drawn = draw_bar(offset, length, 100);
            assert_eq!(drawn.chars().count(), BAR_COLUMNS as usize);
            assert!(drawn.contains('■'));
        }
    }
}
