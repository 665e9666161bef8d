//! From the pipeline's JSON to the encoding and the view that a client has asked for.

pub(crate) mod accept;
pub(crate) mod encode;
pub(crate) mod form;
mod lists;
pub(crate) mod respond;
pub(crate) mod views;
pub(crate) mod watching;
mod yaml;
