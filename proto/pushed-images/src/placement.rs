//! Decides which nodes hold an image. All API servers come to the same result, so they need no
//! leader.

use std::cmp::Reverse;

use crate::catalog::{Catalog, Image};
use crate::names::{Digest, Scope};
use crate::sites::{Ready, Site};

pub const COPIES: usize = 2;

/// Orders the ready nodes for a copy beside those that `holders` have. A site without a copy comes
/// first, and then one with a server. Among equals, the node with the most images of the scope
/// does, because it has most of the layers.
///
/// A copy beyond [`COPIES`] is worth making only at another site.
pub fn candidates(
    catalog: &Catalog,
    scope: &Scope,
    ready: &Ready,
    holders: &[String],
) -> Vec<String> {
    let own = Vec::from_iter(
        catalog
            .images
            .iter()
            .filter(|image| image.content.scope == *scope),
    );
    let taken = Vec::from_iter(holders.iter().filter_map(|holder| ready.site_of(holder)));
    let central = Vec::from_iter(
        ready
            .0
            .iter()
            .filter(|node| node.is_server)
            .map(|node| &node.site),
    );
    let mut nodes = Vec::from_iter(ready.0.iter().filter(|node| !holders.contains(&node.name)));
    nodes.retain(|node| taken.len() < COPIES || !taken.contains(&&node.site));
    nodes.sort_by_cached_key(|node| {
        let held = own
            .iter()
            .filter(|image| image.holders.contains(&node.name))
            .count();
        let chance = Digest::of(format!("{}/{}", scope.as_str(), node.name).as_bytes());
        (
            taken.contains(&&node.site),
            !central.contains(&&node.site),
            Reverse(held),
            chance,
        )
    });
    nodes.into_iter().map(|node| node.name.clone()).collect()
}

#[derive(Debug, PartialEq)]
pub struct Plan {
    pub holders: Vec<String>,
    /// Too few of them are ready, or all are at one of several sites.
    pub is_short: bool,
}

/// `has_it` returns what a node has said about the image, or `None` if it was not asked or has not
/// responded.
pub fn plan(image: &Image, ready: &Ready, has_it: impl Fn(&str) -> Option<bool>) -> Plan {
    // A ready node that one API server cannot reach still counts, or the servers would undo each
    // other's work.
    let listed = image
        .holders
        .iter()
        .filter(|node| has_it(node) != Some(false))
        .cloned();
    let (mut holders, absent): (Vec<_>, Vec<_>) = listed.partition(|node| ready.contains(node));
    let unlisted = ready
        .0
        .iter()
        .map(|node| &node.name)
        .filter(|node| !image.holders.contains(node));
    holders.extend(unlisted.filter(|node| has_it(node) == Some(true)).cloned());
    let first_site = holders.first().and_then(|first| ready.site_of(first));
    let is_elsewhere = |site: Option<&Site>| site != first_site;
    let distant = holders
        .iter()
        .position(|holder| is_elsewhere(ready.site_of(holder)));
    if let Some(index) = distant {
        holders.swap(1, index);
    }
    let lacks_a_site =
        distant.is_none() && ready.0.iter().any(|node| is_elsewhere(Some(&node.site)));
    let is_short = holders.len() < COPIES || lacks_a_site;
    // An absent node may return, and stays listed until another has taken its place.
    holders.extend(absent);
    holders.truncate(COPIES);
    holders.sort();
    Plan { holders, is_short }
}

/// Returns true if a node must keep what it has of the image. While copies are missing, its blobs
/// may be the last.
pub fn is_kept_by(image: &Image, node: &str) -> bool {
    image.holders.len() < COPIES || image.holders.iter().any(|holder| holder == node)
}
