//! What serves a request that is more than a read or a write of a stored object.
//!
//! - [`subresources`]: binding, eviction and tokens; [`reviews`] and [`measurements`]: kinds that are not stored.
//! - [`streams`]: logs, exec, attach and port-forward.
//! - `images`: pushes of images, and their copies on nodes.
//! - [`aggregation`]: groups that other API servers serve; [`proxy`]: how requests are handed on.

#![forbid(unsafe_code)]

pub mod aggregation;
pub mod images;
pub mod measurements;
pub mod proxy;
pub mod reviews;
pub mod streams;
pub mod subresources;

use apiserver_core::{
    authentication, authorization, cache, cluster, connection, reach, registry, request, request_info, response,
    settings, user,
};
use apiserver_validation::{self as validation, conditions, fields};
