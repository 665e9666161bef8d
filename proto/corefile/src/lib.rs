//! The ConfigMap `coredns-custom` of k3s and AKS: the directives `hosts`, `rewrite name` and
//! `forward` of CoreDNS's Corefile.
//!
//! Each node's DNS server applies the [`Rules`], and one controller reports the [`Problem`]s.
//! Reading never fails: a line that cannot be used is left out, and the others hold. The result
//! depends on no earlier version, so a node that joins later responds like the rest.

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

pub use forward::Upstreams;
pub use problems::Problem;
pub use reader::read;
pub use rules::{Route, Rules, Source};

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "coredns-custom";
