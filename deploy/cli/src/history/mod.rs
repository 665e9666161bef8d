//! `keelson history`, `at`, `undelete` and `revert`: the API servers' history, from any machine
//! with a kubeconfig.

mod at;
mod changes;
mod fill;
mod managers;
mod mentions;
mod named;
mod outcome;
mod restore;
mod revert;
mod revive;
mod stopped;
mod tenancy;
mod undelete;
pub mod when;

pub use at::{AtOptions, at};
pub use changes::{Options, history};
pub use fill::fill_namespace;
pub use revert::{RevertOptions, revert};
pub use stopped::start_namespace;
pub use undelete::{UndeleteOptions, undelete};
