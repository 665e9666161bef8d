//! Serves the node's [shared volumes](keelson_volumes::sharing), and watches over its mounts of
//! them. README.md has the reasons.

mod link;
mod mounts;
mod nfsd;
mod servers;

pub use mounts::watch_mounts;
pub use servers::serve;
