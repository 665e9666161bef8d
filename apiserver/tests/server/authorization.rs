//! Authorization modes, impersonation, and what nodes may do.

mod impersonation;
mod modes;
mod nodes;
mod signers;
pub mod support;
