//! What the chain of authorizers comes to. The public [`Decision`] cannot tell a denial from no
//! opinion, nor carry an error.

use std::sync::Arc;

use super::Decision;

/// Whether an authorizer allows a request, denies it, or leaves it to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    /// Later authorizers are not asked.
    Deny,
    /// The next authorizer decides. After the last one the request is refused.
    NoOpinion,
}

/// An authorizer's verdict, with its reason and any evaluation error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub verdict: Verdict,
    pub reason: Option<Arc<str>>,
    /// A webhook gave no usable response, or its match conditions could not be evaluated.
    pub error: Option<String>,
}

impl Outcome {
    pub fn new(verdict: Verdict, reason: &str) -> Outcome {
        Outcome {
            verdict,
            reason: (!reason.is_empty()).then(|| reason.into()),
            error: None,
        }
    }

    pub fn is_allowed(&self) -> bool {
        self.verdict == Verdict::Allow
    }

    pub fn reason(&self) -> &str {
        self.reason.as_deref().unwrap_or_default()
    }

    /// Returns a `NoOpinion` outcome that combines the reasons and errors of `outcomes`.
    pub(super) fn undecided(outcomes: &[Outcome]) -> Outcome {
        let reasons: Vec<&str> = outcomes
            .iter()
            .filter_map(|outcome| outcome.reason.as_deref())
            .collect();
        let errors: Vec<&str> = outcomes
            .iter()
            .filter_map(|outcome| outcome.error.as_deref())
            .collect();
        Outcome {
            error: aggregate(&errors),
            ..Outcome::new(Verdict::NoOpinion, &reasons.join("\n"))
        }
    }
}

/// Joins errors into one message in upstream's format, `[a, b]`. Returns `None` if there are none.
pub fn aggregate(errors: &[impl std::borrow::Borrow<str>]) -> Option<String> {
    match errors {
        [] => None,
        [only] => Some(only.borrow().to_owned()),
        several => Some(format!("[{}]", several.join(", "))),
    }
}

impl From<Decision> for Outcome {
    fn from(decision: Decision) -> Outcome {
        match decision {
            Decision::Allowed => Outcome::new(Verdict::Allow, ""),
            Decision::AllowedBy(reason) => Outcome {
                verdict: Verdict::Allow,
                reason: Some(reason),
                error: None,
            },
            Decision::Denied(reason) => Outcome::new(Verdict::NoOpinion, &reason),
        }
    }
}

impl From<Outcome> for Decision {
    fn from(outcome: Outcome) -> Decision {
        match outcome.verdict {
            Verdict::Allow => outcome
                .reason
                .map_or(Decision::Allowed, Decision::AllowedBy),
            Verdict::Deny | Verdict::NoOpinion => Decision::Denied(outcome.reason().to_owned()),
        }
    }
}
