//! Keeps the certificates valid. Processes notice new files by themselves.
//!
//! A server signs its own; a worker asks a server's [`listener`]. Which CAs count is agreed in the store ([`authorities`]), and each
//! machine says on its Node how far it is ([`report`]).

pub mod authorities;
mod listener;
pub mod remembered_revocations;
pub mod renewal;
pub mod report;
pub mod revoked;
pub mod surviving;
