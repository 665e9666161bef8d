//! The lines that have no effect, and why.

use std::fmt;

/// The limit holds for mistakes and for harmless lines apart, so that the latter cannot hide the
/// former.
const MAX_PROBLEMS: usize = 100;
const MAX_QUOTED_CHARS: usize = 80;
const MAX_REASON_CHARS: usize = 200;

/// A line in the value of one key of the ConfigMap.
#[derive(Clone, Copy)]
pub struct Line<'a> {
    pub key: &'a str,
    /// The first line is 1.
    pub number: usize,
    pub text: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Problem {
    pub key: String,
    pub line: usize,
    /// The line only tunes CoreDNS, so names resolve the same without it.
    pub is_harmless: bool,
    text: String,
    reason: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}, line {}: `{}`: {}",
            self.key, self.line, self.text, self.reason
        )
    }
}

#[derive(Default)]
pub struct Problems {
    mistakes: Vec<Problem>,
    harmless: Vec<Problem>,
}

impl Problems {
    pub fn mistake(&mut self, line: Line<'_>, reason: &str) {
        add(&mut self.mistakes, line, reason, false);
    }

    pub fn harmless(&mut self, line: Line<'_>) {
        add(
            &mut self.harmless,
            line,
            "the built-in DNS server has no such setting",
            true,
        );
    }

    pub fn sorted(self) -> Vec<Problem> {
        let mut all = Vec::from_iter(self.mistakes.into_iter().chain(self.harmless));
        all.sort_by(|a, b| (&a.key, a.line).cmp(&(&b.key, b.line)));
        all
    }
}

fn add(list: &mut Vec<Problem>, line: Line<'_>, reason: &str, is_harmless: bool) {
    if list.len() < MAX_PROBLEMS {
        let (text, reason) = (
            printable(line.text.trim(), MAX_QUOTED_CHARS),
            printable(reason, MAX_REASON_CHARS),
        );
        list.push(Problem {
            key: line.key.to_owned(),
            line: line.number,
            is_harmless,
            text,
            reason,
        });
    }
}

fn printable(text: &str, limit: usize) -> String {
    text.chars()
        .take(limit)
        .map(|character| {
            if character.is_control() {
                ' '
            } else {
                character
            }
        })
        .collect()
}
