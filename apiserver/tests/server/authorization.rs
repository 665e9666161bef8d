//! Authorization modes, impersonation, and what nodes may do.

mod impersonation;
mod modes;
mod nodes;
pub mod support;
