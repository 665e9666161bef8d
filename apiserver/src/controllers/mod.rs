//! The loops that run inside the API server, because it cannot serve without them or nobody else
//! has the keys.

pub(crate) mod basics;
pub(crate) mod bootstrap;
pub(crate) mod bootstrap_tokens;
pub(crate) mod credentials;
pub(crate) mod custom;
pub(crate) mod last_copies;
pub(crate) mod repair;
pub(crate) mod restored;
pub(crate) mod roles;
pub(crate) mod survey;
