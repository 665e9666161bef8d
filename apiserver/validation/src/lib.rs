//! What the rules of all kinds build on: field paths, errors, and the rules that several kinds
//! share.

#![forbid(unsafe_code)]

pub mod amounts;
pub mod claims;
pub mod conditions;
pub mod config_file;
pub mod devices;
mod errors;
pub mod fields;
pub mod files;
pub mod ips;
pub mod lists;
pub mod meta;
pub mod names;
mod path;
pub mod percent;
pub mod pods;
pub mod ports;
pub mod quantities;
pub mod references;
pub mod selectors;
pub mod storage;
pub mod webhooks;

pub use errors::Errors;
pub use path::Path;
pub use quantities::{non_negative_quantity, quantity_of, resource_quantity};

pub use crate::fields::same;
