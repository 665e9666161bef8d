//! Images as the pods of this node want them: names, pull secrets, pull policy, and what is said about it.

pub mod collector;

pub use nodeagent_images::registries::{pull_secrets, reference};
pub use nodeagent_pods::pull_policy as ensure;
