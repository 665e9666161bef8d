//! Decides where the response for a name comes from.
//!
//! The server blocks of the closest zone come first, and then the main block. In each, CoreDNS's
//! order of plugins holds, whatever the order of the lines: `rewrite`, `hosts`, `forward`. No rule
//! leads back to an earlier one, so there are no loops.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::forward::{Forward, Upstreams};
use crate::hosts::Hosts;
use crate::names::ROOT;
use crate::rewrite::Rewrite;

#[derive(Default)]
pub struct Block {
    pub rewrites: Vec<Rewrite>,
    pub hosts: Vec<Hosts>,
    pub forwards: Vec<Forward>,
}

#[derive(Default)]
pub struct Rules {
    by_zone: HashMap<String, Vec<Arc<Block>>>,
}

#[derive(Debug)]
pub struct Route<'a> {
    /// The name that is resolved in place of the one that was asked for.
    pub rewritten: Option<String>,
    /// The name was matched by a pattern, and not spelled out.
    pub is_by_pattern: bool,
    pub source: Source<'a>,
}

#[derive(Debug)]
pub enum Source<'a> {
    /// The cluster, or else the node's resolvers.
    Default,
    Addresses {
        addresses: &'a [IpAddr],
        ttl: u32,
    },
    Names {
        names: &'a [String],
        ttl: u32,
    },
    /// The name does not exist, unless it is the cluster's.
    Missing,
    /// These servers know the name, unless it is the cluster's.
    Servers(&'a Arc<Upstreams>),
}

impl Rules {
    pub(crate) fn add(&mut self, zones: Vec<String>, block: Block) {
        if block.rewrites.is_empty() && block.hosts.is_empty() && block.forwards.is_empty() {
            return;
        }
        let block = Arc::new(block);
        for zone in zones {
            self.by_zone.entry(zone).or_default().push(block.clone());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_zone.is_empty()
    }

    /// `name` is in lower case and ends with a dot. `reverse` is the address that a PTR query is
    /// about.
    pub fn route(&self, name: &str, reverse: Option<IpAddr>) -> Route<'_> {
        let mut route = Route {
            rewritten: None,
            is_by_pattern: false,
            source: Source::Default,
        };
        let zones = std::iter::successors(Some(name), |zone| Some(zone.split_once('.')?.1));
        let closest = zones
            .filter(|zone| *zone != ROOT)
            .find_map(|zone| self.by_zone.get(zone));
        for blocks in closest.into_iter().chain(self.by_zone.get(ROOT)) {
            for rule in blocks.iter().flat_map(|block| &block.rewrites) {
                let Some(rewritten) = rule.apply(route.rewritten.as_deref().unwrap_or(name)) else {
                    continue;
                };
                route.is_by_pattern |= route.rewritten.is_none() && !rule.is_exact();
                route.rewritten = Some(rewritten);
                if !rule.continues {
                    break;
                }
            }
            if let Some(source) =
                source(blocks, route.rewritten.as_deref().unwrap_or(name), reverse)
            {
                return Route { source, ..route };
            }
        }
        route
    }
}

fn source<'a>(blocks: &'a [Arc<Block>], name: &str, reverse: Option<IpAddr>) -> Option<Source<'a>> {
    let all_hosts = || blocks.iter().flat_map(|block| &block.hosts);
    for hosts in all_hosts() {
        if let Some(addresses) = hosts.addresses.get(name) {
            return Some(Source::Addresses {
                addresses,
                ttl: hosts.ttl,
            });
        }
        if let Some(names) = reverse.and_then(|address| hosts.names_of(address)) {
            return Some(Source::Names {
                names,
                ttl: hosts.ttl,
            });
        }
    }
    if reverse.is_none() && all_hosts().any(|hosts| hosts.is_complete_for(name)) {
        return Some(Source::Missing);
    }
    let forwards = blocks.iter().flat_map(|block| &block.forwards);
    let matching = forwards.filter_map(|forward| Some((forward.zone_of(name)?, forward)));
    let (_, forward) = matching.min_by_key(|(zone, _)| Reverse(zone.len()))?;
    Some(
        forward
            .servers
            .as_ref()
            .map_or(Source::Default, Source::Servers),
    )
}
