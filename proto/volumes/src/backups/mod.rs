//! The one state of each PersistentVolumeClaim's backups.
//!
//! The commands that take and verify backups record what they see at the destination in a volume's
//! [`Ledger`]. [`Report::of`] derives the state from that, and the commands, the API server and the
//! web page all show its result. Nothing here does I/O.

mod ledger;
mod report;
#[cfg(test)]
mod tests;
mod words;

pub use ledger::{Failure, Fingerprint, LEDGER, Ledger, Place, Saved};
pub use report::{ClaimReport, Report, Severity, State};
