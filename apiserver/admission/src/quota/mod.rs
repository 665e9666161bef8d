//! ResourceQuotas: what the objects of a namespace may come to.
//!
//! A new object is charged to its quotas in the transaction that stores it, so concurrent requests
//! cannot exceed a quota (`charge`, called by the admission plugin). Freed usage is counted
//! periodically (`recount`), on the condition that nothing was charged meanwhile: the watch cache
//! has one revision for all kinds, so a count of its objects is consistent with the quota that it
//! holds.

mod aggregated;
pub mod charge;
mod devices;
pub mod recount;
mod scopes;
mod usage;

pub const RESOURCE: &str = "resourcequotas";
