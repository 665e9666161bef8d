//! Decides which nodes hold an image. All API servers come to the same result, so they need no leader.

use std::cmp::Reverse;

use crate::catalog::{Catalog, Image};
use crate::names::{Digest, Scope};

pub const COPIES: usize = 2;

/// Orders the ready nodes for a new copy. Those with the most images of the scope come first, because they have most of its layers.
pub fn candidates(catalog: &Catalog, scope: &Scope, ready: &[String]) -> Vec<String> {
    let own = Vec::from_iter(catalog.images.iter().filter(|image| image.content.scope == *scope));
    let mut nodes = ready.to_vec();
    nodes.sort_by_cached_key(|node| {
        let held = own.iter().filter(|image| image.holders.contains(node)).count();
        (Reverse(held), Digest::of(format!("{}/{node}", scope.as_str()).as_bytes()))
    });
    nodes
}

#[derive(Debug, PartialEq)]
pub struct Plan {
    pub holders: Vec<String>,
    /// Too few of them are ready.
    pub is_short: bool,
}

/// `has_it` returns what a node has said about the image, or `None` if it was not asked or has not responded.
pub fn plan(image: &Image, ready: &[String], has_it: impl Fn(&str) -> Option<bool>) -> Plan {
    // A ready node that one API server cannot reach still counts, or the servers would undo each other's work.
    let listed = image.holders.iter().filter(|node| has_it(node) != Some(false)).cloned();
    let (mut holders, absent): (Vec<_>, Vec<_>) = listed.partition(|node| ready.contains(node));
    holders.extend(ready.iter().filter(|node| has_it(node) == Some(true) && !image.holders.contains(node)).cloned());
    let is_short = holders.len() < COPIES;
    // An absent node may return, and stays listed until another has taken its place.
    holders.extend(absent);
    holders.truncate(COPIES);
    holders.sort();
    Plan { holders, is_short }
}

/// Returns true if a node must keep what it has of the image. While copies are missing, its blobs may be the last.
pub fn is_kept_by(image: &Image, node: &str) -> bool {
    image.holders.len() < COPIES || image.holders.iter().any(|holder| holder == node)
}
