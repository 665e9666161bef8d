//! The routing table: from where a request came in, its host and its path to a rule.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use http::request::Parts;
use keelson_client::ObjectKey;

use crate::meta::Kind;
use crate::rule::Rule;

/// Where clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Site {
    /// A Gateway's own address, or None for the addresses of the nodes, which all others share.
    pub address: Option<IpAddr>,
    pub port: u16,
}

#[derive(Debug, Default)]
pub struct Table {
    pub frontends: HashMap<Site, Frontend>,
}

impl Table {
    /// The site that serves connections to an address.
    pub fn site(&self, address: IpAddr, port: u16) -> Site {
        let own = Site { address: Some(address), port };
        if self.frontends.contains_key(&own) { own } else { Site { address: None, port } }
    }

    pub fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        let hosts = self.frontends.values().flat_map(|frontend| frontend.hosts.values());
        hosts.flat_map(|host| host.entries.iter().map(|entry| &entry.rule).chain(&host.passthrough))
    }
}

#[derive(Debug, Default)]
pub struct Frontend {
    pub tls: bool,
    /// Whether a host without a certificate gets a self-signed one, as users of Ingress expect.
    pub self_signed: bool,
    /// By `shop.example`, by `.example` for `*.example`, and by the empty name for any host.
    pub(crate) hosts: HashMap<Arc<str>, Host>,
}

#[derive(Debug, Default)]
pub(crate) struct Host {
    /// In the order of precedence.
    pub entries: Vec<Entry>,
    pub certificates: Vec<ObjectKey>,
    pub passthrough: Option<Arc<Rule>>,
}

#[derive(Debug)]
pub struct Entry {
    pub rule: Arc<Rule>,
    pub redirects_to_https: bool,
    /// The namespace that owns the host.
    pub(crate) owner: Arc<str>,
}

impl Frontend {
    /// The most specific first. The flag says that a wildcard stands for more than one label.
    fn hosts_of<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a Host, bool)> {
        let wildcards = name.match_indices('.').enumerate().map(move |(count, (at, _))| (&name[at..], count > 0));
        let keys = [(name, false)].into_iter().chain(wildcards).chain([("", false)]);
        keys.filter_map(|(key, is_deep)| Some((self.hosts.get(key)?, is_deep)))
    }

    /// `host` is in lower case. A request that no rule of its host takes is left only to the same namespace's less specific hosts.
    pub fn route(&self, host: &str, path: &str, request: &Parts) -> Option<&Entry> {
        let mut owner: Option<&Arc<str>> = None;
        for (host, is_deep) in self.hosts_of(host) {
            let mut entries = host.entries.iter().filter(|entry| !is_deep || entry.rule.origin.kind != Kind::Ingress);
            let first = entries.clone().next();
            let found = entries.find(|entry| {
                owner.is_none_or(|owner| *owner == entry.owner) && entry.rule.matcher.matches(path, request)
            });
            if found.is_some() {
                return found;
            }
            owner = owner.or(first.map(|entry| &entry.owner));
        }
        None
    }

    /// The rule for a connection whose TLS the backend ends.
    pub fn passthrough(&self, server_name: &str) -> Option<&Arc<Rule>> {
        self.hosts_of(server_name).next()?.0.passthrough.as_ref()
    }

    /// The Secrets that may have the certificate for a name, the most specific first.
    pub fn certificates<'a>(&'a self, server_name: &str) -> impl Iterator<Item = &'a ObjectKey> {
        self.hosts_of(server_name).flat_map(|(host, _)| &host.certificates)
    }
}
