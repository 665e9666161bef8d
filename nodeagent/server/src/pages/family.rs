//! Metrics in the text form that Prometheus reads.

use std::fmt::Write as _;

use jiff::Timestamp;

/// A name, its help, and how its value is read.
pub type Row<Of, Value> = (&'static str, &'static str, fn(&Of) -> Value);

/// What is written of one thing that is counted.
pub struct Family<'a> {
    text: &'a mut String,
    name: &'a str,
    at: Option<Timestamp>,
}

impl<'a> Family<'a> {
    /// One whose name ends in `_total` is a counter.
    pub fn begin(
        text: &'a mut String,
        name: &'a str,
        help: &str,
        at: Option<Timestamp>,
    ) -> Family<'a> {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { text, name, at }
    }

    pub fn line(&mut self, labels: &[(&str, &str)], value: f64) {
        self.text.push_str(self.name);
        for (index, (name, value)) in labels.iter().enumerate() {
            let value = value
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            let _ = write!(
                self.text,
                "{}{name}=\"{value}\"",
                if index == 0 { '{' } else { ',' }
            );
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let at = self
            .at
            .map(|at| format!(" {}", at.as_millisecond()))
            .unwrap_or_default();
        let _ = writeln!(self.text, "{end} {value}{at}");
    }
}

pub fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_as_prometheus_reads_them() {
        let mut text = String::new();
        let mut family = Family::begin(
            &mut text,
            "a_total",
            "Help",
            Timestamp::from_millisecond(5).ok(),
        );
        family.line(&[], 1.5);
        family.line(&[("x", "a\"b"), ("y", "")], 2.0);
        assert_eq!(
            text,
            "# HELP a_total Help\n# TYPE a_total counter\na_total 1.5 5\na_total{x=\"a\\\"b\",y=\"\"} 2 5\n"
        );
    }
}
