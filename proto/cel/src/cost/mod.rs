//! What expressions cost, in the units and by the formulas of cel-go and Kubernetes' libraries:
//! about 50 nanoseconds each. [`estimate`] bounds it before an expression runs, [`price`] counts it
//! while it does.

mod calls;
mod estimate;
mod price;
mod range;

pub(crate) use estimate::estimate;
pub(crate) use price::Price;
pub use range::Range;

/// What one expression may cost when it runs.
pub const PER_CALL_LIMIT: u64 = 1_000_000;
/// What all rules of one policy binding, or of one custom object, may cost together.
pub const RUNTIME_BUDGET: u64 = 10_000_000;
/// What all match conditions of one webhook or policy may cost together.
pub const MATCH_CONDITIONS_BUDGET: u64 = 2_500_000;

pub(crate) const LIST: u64 = 10;
pub(crate) const MAP: u64 = 30;
pub(crate) const MESSAGE: u64 = 40;
/// A character that is looked at once.
const CHARACTER: f64 = 0.1;
/// A character of a regular expression, for each unit that the text costs.
const PATTERN: f64 = 0.25;
/// A question to the authorizer.
const AUTHORIZATION: u64 = 350_000;
