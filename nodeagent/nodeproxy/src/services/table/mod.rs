//! Services in nftables.

mod chains;
mod counts;
mod entries;
mod indices;
mod installed;
mod kernel;
mod layout;
pub mod tallies;

pub use kernel::Kernel;
pub use layout::{Layout, NAME};
