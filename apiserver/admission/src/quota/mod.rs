//! ResourceQuotas: what the objects of a namespace may come to.
//!
//! Who makes an object pays for it in the transaction that stores it, so no number of requests at once exceeds a quota
//! (`charge`, by way of the admission plugin). What is given back is counted now and then (`recount`), on the condition
//! that nobody has paid meanwhile: the watch cache has one revision for all kinds, so a count of what it holds and the
//! quota that it holds belong together.

mod aggregated;
pub mod charge;
mod devices;
pub mod recount;
mod scopes;
mod usage;

pub const RESOURCE: &str = "resourcequotas";
