//! What is read from an HTTP request and written to its response, whatever its route is.

pub(crate) mod body;
pub(crate) mod connect;
pub(crate) mod heads;
pub(crate) mod impersonation;
pub(crate) mod message;
pub(crate) mod origin;
pub(crate) mod path;
pub(crate) mod query;
pub(crate) mod sending;
pub(crate) mod upgrade;
pub(crate) mod warnings;
