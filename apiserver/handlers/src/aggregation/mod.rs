//! Groups that extension API servers serve: an APIService says behind which Service a version of a
//! group is found.
//!
//! - [`Remotes`]: what requests are looked up in. Without an APIService that names a Service, that
//!   is one comparison.
//! - [`keep`]: the versions of this server are listed as APIServices too, and whether the others
//!   respond is probed. What they serve goes into the registry, for discovery and OpenAPI.
//! - [`Question`], [`watch()`]: requests that do not come as HTTP, which are this server's own and
//!   its components'.

mod ask;
mod available;
mod describe;
mod facts;
mod identity;
mod keep;
mod local;
mod remote;
mod trust;
mod watch;

pub use ask::Question;
pub use identity::headers;
pub use keep::keep;
pub use local::priorities;
pub use remote::{Remote, Remotes};
pub use watch::watch;

const GROUP: &str = "apiregistration.k8s.io";
const RESOURCE: &str = "apiservices";
