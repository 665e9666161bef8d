//! What is wrong with an expression, each with its position, shown as every CEL compiler shows it.

use std::fmt;

/// More of them than this are counted only.
const MAX_ISSUES: usize = 100;

/// One thing that is wrong with an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// Where it is: bytes from the start of the expression, none for the expression as a whole.
    pub offset: Option<u32>,
    pub message: String,
}

/// Why an expression does not compile. Shown, it is upstream's text: each issue with its line and a
/// mark below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Issues {
    source: Box<str>,
    list: Vec<Issue>,
    more: usize,
}

impl std::error::Error for Issues {}

impl Issues {
    pub(crate) fn new(source: &str) -> Self {
        Self {
            source: source.into(),
            ..Self::default()
        }
    }

    pub(crate) fn add(&mut self, offset: Option<u32>, message: impl Into<String>) {
        if self.list.len() == MAX_ISSUES {
            self.more += 1;
        } else {
            self.list.push(Issue {
                offset,
                message: message.into(),
            });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The issues in the order in which they were found.
    pub fn list(&self) -> &[Issue] {
        &self.list
    }

    /// Nothing, where there is no issue.
    pub(crate) fn into_result(self) -> Result<(), Self> {
        if self.is_empty() { Ok(()) } else { Err(self) }
    }
}

impl fmt::Display for Issues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut sorted: Vec<&Issue> = self.list.iter().collect();
        sorted.sort_by_key(|issue| issue.offset);
        for (at, issue) in sorted.into_iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write(f, &self.source, issue)?;
        }
        if self.more > 0 {
            write!(f, "\n{} more errors were truncated", self.more)?;
        }
        Ok(())
    }
}

fn write(f: &mut fmt::Formatter<'_>, source: &str, issue: &Issue) -> fmt::Result {
    let Some(offset) = issue.offset else {
        return write!(f, "ERROR: <input>:-1:0: {}", issue.message);
    };
    let before = &source[..(offset as usize).min(source.len())];
    let start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let (line, column) = (
        before.matches('\n').count() + 1,
        before[start..].chars().count(),
    );
    write!(f, "ERROR: <input>:{line}:{}: {}", column + 1, issue.message)?;
    let text = source[start..].split('\n').next().unwrap_or_default();
    if text.len() > 16384 {
        return Ok(());
    }
    write!(f, "\n | {}\n | ", text.replace('\t', " "))?;
    let mut characters = text.chars();
    for character in characters.by_ref().take(column) {
        f.write_str(if character.len_utf8() > 1 {
            "\u{ff0e}"
        } else {
            "."
        })?;
    }
    f.write_str(
        if characters.next().is_some_and(|next| next.len_utf8() > 1) {
            "\u{ff3e}"
        } else {
            "^"
        },
    )
}
