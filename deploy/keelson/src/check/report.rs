//! The result of each control.

use keelson_terminal::Error;
use serde::Serialize;

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    NotApplicable,
    Pass,
    /// Not met, and a new cluster does not meet it either, or only a person can tell whether it is
    /// wanted.
    Warn,
    Fail,
}

#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    pub status: Status,
    /// What was seen.
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remediation: Option<String>,
}

impl Status {
    pub fn label(self) -> &'static str {
        match self {
            Status::NotApplicable => "N/A",
            Status::Pass => "PASS",
            Status::Warn => "WARN",
            Status::Fail => "FAIL",
        }
    }
}

impl Outcome {
    pub fn of(status: Status, error: &Error) -> Self {
        Self {
            status,
            ..pass(error.to_string())
        }
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.reason)?;
        self.remediation
            .iter()
            .try_for_each(|remediation| write!(formatter, ". To fix: {remediation}"))
    }
}

pub fn pass(reason: impl Into<String>) -> Outcome {
    Outcome {
        status: Status::Pass,
        reason: reason.into(),
        remediation: None,
    }
}

pub fn not_applicable(reason: impl Into<String>) -> Outcome {
    Outcome {
        status: Status::NotApplicable,
        ..pass(reason)
    }
}

pub fn warn(reason: impl Into<String>, remediation: impl Into<String>) -> Outcome {
    Outcome {
        status: Status::Warn,
        reason: reason.into(),
        remediation: Some(remediation.into()),
    }
}

pub fn fail(reason: impl Into<String>, remediation: impl Into<String>) -> Outcome {
    Outcome {
        status: Status::Fail,
        ..warn(reason, remediation)
    }
}

/// Returns the worst outcome among several processes of one kind. In a tie, the first one wins.
pub fn worst(outcomes: impl IntoIterator<Item = Outcome>) -> Outcome {
    let first_worst = outcomes
        .into_iter()
        .min_by_key(|outcome| std::cmp::Reverse(outcome.status));
    first_worst.unwrap_or_else(|| not_applicable("no such process runs on this machine"))
}

/// Passes if nothing was found; else names the first few.
pub fn unless_found(found: &[String], status: Status, remediation: &str) -> Outcome {
    const NAMED: usize = 5;
    if found.is_empty() {
        return pass("no exception found");
    }
    let more = if found.len() > NAMED {
        format!(" and {} more", found.len() - NAMED)
    } else {
        String::new()
    };
    Outcome {
        status,
        ..warn(
            format!("found {}{more}", found[..found.len().min(NAMED)].join(", ")),
            remediation,
        )
    }
}

#[derive(Serialize)]
pub struct Control {
    pub id: &'static str,
    pub title: String,
    #[serde(flatten)]
    pub outcome: Outcome,
}

#[derive(Default)]
pub struct Report {
    pub controls: Vec<Control>,
}

impl Report {
    pub fn add(&mut self, id: &'static str, title: &str, outcome: Outcome) {
        self.controls.push(Control {
            id,
            title: title.to_owned(),
            outcome,
        });
    }

    pub fn sort(&mut self) {
        self.controls.sort_by_cached_key(|control| {
            control
                .id
                .split('.')
                .flat_map(str::parse)
                .collect::<Vec<u32>>()
        });
    }

    pub fn count(&self, status: Status) -> usize {
        self.controls
            .iter()
            .filter(|control| control.outcome.status == status)
            .count()
    }

    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.controls.iter().map(|Control { id, title, outcome }| {
            format!("{id:<7} {:<4} {title}: {outcome}", outcome.status.label())
        })
    }

    #[cfg(test)]
    pub fn unmet(&self) -> Vec<(&'static str, Status)> {
        let all = self
            .controls
            .iter()
            .map(|control| (control.id, control.outcome.status));
        all.filter(|(_, status)| *status > Status::Pass).collect()
    }
}
