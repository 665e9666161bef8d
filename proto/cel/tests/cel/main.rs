//! CEL expressions through the crate's public API.

mod costs;
mod expressions;
mod issues;
mod random;
