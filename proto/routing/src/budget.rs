//! What the search for a request's rule may cost. Tenants write the rules, and anybody writes the
//! request.
//!
//! A step is one byte of the request against one position of a regular expression, which is what
//! matching takes at worst. Most expressions take far less, but which do cannot be known
//! beforehand.

use std::sync::Arc;
use std::time::{Duration, Instant};

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};

const REGEXES_OF_AN_OBJECT: usize = 100;
const REGEX_BYTES: usize = 64 << 10;
/// A fraction of a millisecond.
const BRIEF_STEPS: usize = 32_000;
/// The step limit for a single match, which cannot be interrupted. So many steps take a fraction of
/// a second.
const MAX_STEPS_AT_ONCE: usize = 16_000_000;
const MAX_SEARCH_TIME: Duration = Duration::from_secs(1);

pub struct Budget {
    left: usize,
    at_once: usize,
    deadline: Option<Instant>,
}

/// The budget ran out at a rule of this namespace.
#[derive(Debug)]
pub struct Exceeded(pub Arc<str>);

impl Budget {
    /// For a thread that serves everybody.
    pub fn brief() -> Budget {
        Budget::of_steps(BRIEF_STEPS)
    }

    pub(crate) fn of_steps(left: usize) -> Budget {
        Budget {
            left,
            ..Budget::unlimited()
        }
    }

    /// For a thread of the request's own, from now.
    pub fn ample() -> Budget {
        Budget {
            left: usize::MAX,
            at_once: MAX_STEPS_AT_ONCE,
            deadline: Some(Instant::now() + MAX_SEARCH_TIME),
        }
    }

    pub(crate) fn unlimited() -> Budget {
        Budget {
            left: usize::MAX,
            at_once: usize::MAX,
            deadline: None,
        }
    }

    /// Call it before the work. None if the work must not be done.
    pub(crate) fn spend(&mut self, steps: usize) -> Option<()> {
        self.left = self.left.checked_sub(steps)?;
        (steps <= self.at_once
            && self
                .deadline
                .is_none_or(|deadline| Instant::now() < deadline))
        .then_some(())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub regex: Regex,
    positions: usize,
}

impl Expression {
    pub fn is_match(&self, text: &[u8], budget: &mut Budget) -> Option<bool> {
        budget.spend(self.positions.saturating_mul(text.len()))?;
        Some(self.regex.is_match(text))
    }

    /// Each position then carries the bounds of all groups.
    pub fn steps_to_capture(&self, text: &str) -> usize {
        self.positions
            .saturating_mul(text.len())
            .saturating_mul(1 + self.regex.captures_len() / 8)
    }
}

/// The size of an expression with its repetitions written out. The parser limits its depth.
fn positions(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(group) => positions(&group.sub).saturating_add(2),
        HirKind::Repetition(it) => positions(&it.sub)
            .saturating_add(1)
            .saturating_mul(it.max.unwrap_or(it.min).max(1) as usize),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(positions).fold(1, usize::saturating_add)
        }
    }
}

/// Compiles the regular expressions of one object, within limits on their number and size.
#[derive(Default)]
pub(crate) struct Regexes(usize);

impl Regexes {
    pub fn compile(&mut self, pattern: &str) -> Result<Expression, String> {
        self.0 += 1;
        if self.0 > REGEXES_OF_AN_OBJECT {
            return Err(format!(
                "an object may have {REGEXES_OF_AN_OBJECT} regular expressions"
            ));
        }
        let invalid = |error: &dyn std::error::Error| {
            format!(
                "invalid regular expression: {}",
                error.to_string().lines().last().unwrap_or_default()
            )
        };
        let mut builder = RegexBuilder::new(pattern);
        builder
            .unicode(false)
            .dot_matches_new_line(true)
            .size_limit(REGEX_BYTES)
            .dfa_size_limit(REGEX_BYTES);
        let regex = builder.build().map_err(|error| invalid(&error))?;
        let parsed = regex_syntax::ParserBuilder::new()
            .unicode(false)
            .utf8(false)
            .build()
            .parse(pattern);
        Ok(Expression {
            regex,
            positions: positions(&parsed.map_err(|error| invalid(&error))?),
        })
    }
}
