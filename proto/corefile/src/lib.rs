//! The ConfigMap `coredns-custom` of k3s and AKS: the directives `hosts`, `rewrite name` and `forward` of CoreDNS's Corefile.
//!
//! Each node's DNS server applies the [`Rules`], and one controller reports the [`Problem`]s. Reading never fails: a line that cannot
//! be used is left out, and the others hold. The result depends on no earlier version, so a node that joins later responds like the rest.

#![forbid(unsafe_code)]

mod forward;
mod hosts;
mod names;
mod problems;
mod reader;
mod rewrite;
mod rules;
mod syntax;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use forward::Upstreams;
#[doc(hidden)]
pub use problems::Problem;
#[doc(hidden)]
pub use reader::read;
#[doc(hidden)]
pub use rules::{Route, Rules, Source};

#[doc(hidden)]
pub const NAMESPACE: &str = "kube-system";
#[doc(hidden)]
pub const NAME: &str = "coredns-custom";
