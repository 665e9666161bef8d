//! Keeps the certificates valid. Processes notice new files by themselves.
//!
//! A server signs its own; a worker asks a server's [`listener`]. Which CAs count is agreed in the
//! store ([`authorities`]), and each machine says on its Node how far it is ([`report`]).

pub mod authorities;
pub mod handover;
mod listener;
pub mod renewal;
pub mod report;
pub mod revocation_files;
pub mod revoked;
pub mod surviving;
