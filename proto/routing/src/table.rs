//! The routing table: from where a request came in, its host and its path to a rule.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use http::request::Parts;
use keelson_client::ObjectKey;
use keelson_host_claims::Since;

use crate::budget::{Budget, Exceeded};
use crate::hosts::{ByPattern, Pattern};
use crate::meta::{Kind, includes};
use crate::middleware::Middleware;
use crate::rule::Rule;

/// Where clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Site {
    /// The own address of a Gateway or an IngressClass, or None for the addresses of the nodes,
    /// which all others share.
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
        let own = Site {
            address: Some(address),
            port,
        };
        if self.frontends.contains_key(&own) {
            own
        } else {
            Site {
                address: None,
                port,
            }
        }
    }

    pub fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        let hosts = self
            .frontends
            .values()
            .flat_map(|frontend| frontend.hosts.values());
        hosts.flat_map(|host| {
            host.entries
                .iter()
                .map(|entry| &entry.rule)
                .chain(host.passthrough.iter().map(|(_, rule)| rule))
        })
    }

    /// The rules that have middleware.
    pub fn middlewares(&self) -> impl Iterator<Item = (&Arc<Rule>, &Arc<Middleware>)> {
        self.frontends.values().flat_map(Frontend::middlewares)
    }
}

#[derive(Debug, Default)]
pub struct Frontend {
    pub tls: bool,
    /// Whether a host without a certificate gets a self-signed one, as users of Ingress expect.
    pub self_signed: bool,
    /// Ingresses are served here, so it has several tenants even at an own address.
    pub(crate) has_ingresses: bool,
    /// The hosts, keyed by name: `shop.example` as it is, `.example` for `*.example`, and the empty
    /// name for any host.
    pub(crate) hosts: HashMap<Arc<str>, Host>,
    /// The owners of all names that are claimed or reserved, on any port. At a Gateway's own
    /// address, they apply only to its ListenerSets.
    pub(crate) owners: Arc<ByPattern<Owner>>,
}

#[derive(Debug)]
pub(crate) struct Owner {
    pub namespace: Arc<str>,
    /// The other namespaces to whose Gateways it has attached its routes for a reserved host.
    pub gateways: Vec<Arc<str>>,
    /// The namespace under whose wildcard it has the name as a guest.
    pub lender: Option<Arc<str>>,
    /// It names the wildcard only for a certificate, so any namespace may have names under it.
    pub is_open: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Host {
    /// The host's rules, in order of precedence.
    pub entries: Vec<Entry>,
    /// For any host, if several namespaces have entries: their indices in the order of their
    /// claims.
    pub by_claim: Vec<usize>,
    pub certificates: Vec<Certificate>,
    /// With the namespace that owns the host.
    pub passthrough: Option<(Arc<str>, Arc<Rule>)>,
    /// The Secret of the CA for its clients' certificates, with the namespace that owns the host.
    pub client_authority: Option<(Arc<str>, ObjectKey)>,
}

#[derive(Debug)]
pub(crate) struct Certificate {
    pub secret: ObjectKey,
    /// The namespace of the Ingress or the Gateway.
    pub namespace: Arc<str>,
    /// The namespace that owns the host.
    pub owner: Arc<str>,
    /// A wildcard stands for any number of labels.
    pub is_deep: bool,
    pub since: Since,
}

#[derive(Debug)]
pub struct Entry {
    pub rule: Arc<Rule>,
    pub redirects_to_https: bool,
    pub middleware: Option<Arc<Middleware>>,
    /// The namespace that owns the host.
    pub(crate) owner: Arc<str>,
    pub(crate) shares: Arc<[String]>,
    pub(crate) since: Since,
    /// It takes only what no rule of any namespace does.
    pub(crate) is_last_resort: bool,
}

impl Owner {
    /// `owner` has the host under which the rule stands.
    fn admits(&self, owner: &Arc<str>, rule: &Rule) -> bool {
        self.namespace == *owner || self.namespace == rule.origin.key.namespace
    }
}

/// The first of the entries that takes the request.
fn first<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    (path, request): (&str, &Parts),
    budget: &mut Budget,
) -> Result<Option<&'a Entry>, Exceeded> {
    for entry in entries {
        let takes = entry.rule.takes(path, request, budget);
        if takes.ok_or_else(|| Exceeded(entry.rule.origin.key.namespace.clone()))? {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

impl Frontend {
    /// The rules that have middleware.
    pub fn middlewares(&self) -> impl Iterator<Item = (&Arc<Rule>, &Arc<Middleware>)> {
        let entries = self.hosts.values().flat_map(|host| &host.entries);
        entries.filter_map(|entry| Some((&entry.rule, entry.middleware.as_ref()?)))
    }

    /// The most specific first. The flag says that a wildcard stands for more than one label.
    fn hosts_of<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a Host, bool)> {
        let wildcards = name
            .match_indices('.')
            .enumerate()
            .map(move |(count, (at, _))| (&name[at..], count > 0));
        // No host begins with a dot, and such a name must not be taken for the key of a wildcard.
        let keys = [(name, false)]
            .into_iter()
            .chain(wildcards)
            .filter(|_| !name.is_empty() && !name.starts_with('.'));
        keys.chain([("", false)])
            .filter_map(|(key, is_deep)| Some((self.hosts.get(key)?, is_deep)))
    }

    fn owner(&self, name: &str) -> Option<&Owner> {
        self.owners.find(Pattern::exact(name))
    }

    /// The namespace that keeps all others from claiming a host or a wildcard.
    pub fn holder(&self, host: &str) -> Option<&str> {
        self.owners
            .find(Pattern::of(host))
            .filter(|owner| !owner.is_open)
            .map(|owner| &*owner.namespace)
    }

    /// Each host that is claimed or reserved, with its namespace and the one whose wildcard
    /// certificate it may use.
    pub fn held_hosts(&self) -> impl Iterator<Item = (&str, &str, Option<&str>)> {
        self.owners
            .exact()
            .map(|(host, owner)| (host, &*owner.namespace, owner.lender.as_deref()))
    }

    /// `host` is in lower case. A request that no rule of its host takes is left only to the same
    /// namespace's less specific hosts.
    pub fn route(&self, host: &str, path: &str, request: &Parts) -> Option<&Entry> {
        self.route_within(host, path, request, &mut Budget::unlimited())
            .ok()?
    }

    /// The same, unless that costs too much.
    pub fn route_within(
        &self,
        host: &str,
        path: &str,
        request: &Parts,
        budget: &mut Budget,
    ) -> Result<Option<&Entry>, Exceeded> {
        let (owner, asked) = (self.owner(host), (path, request));
        for (host, is_deep) in self.hosts_of(host) {
            let entries = host
                .entries
                .iter()
                .filter(|entry| !is_deep || entry.rule.origin.kind != Kind::Ingress);
            let found = match owner {
                Some(owner) => first(
                    entries.filter(|entry| owner.admits(&entry.owner, &entry.rule)),
                    asked,
                    budget,
                )?,
                None if host.by_claim.is_empty() => first(entries, asked, budget)?,
                None => {
                    let by_claim = host.by_claim.iter().map(|index| &host.entries[*index]);
                    let Some(earliest) = first(by_claim, asked, budget)? else {
                        continue;
                    };
                    let is_admitted = |it: &&Entry| {
                        it.owner == earliest.owner || includes(&earliest.shares, &it.owner)
                    };
                    first(entries.filter(is_admitted), asked, budget)?
                }
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Whether the entry may respond to a sign-on's request for `host`, on behalf of a client of
    /// `protected_host`. A rule for all paths may do so only on a host of its own: any other merely
    /// stands in for the missing rule of the sign-on server.
    pub fn may_sign_on(&self, entry: &Entry, host: &str, protected_host: &[u8]) -> bool {
        let names_host = || {
            self.hosts
                .get(host)
                .is_some_and(|it| it.entries.iter().any(|own| std::ptr::eq(own, entry)))
        };
        entry.rule.matcher.is_catch_all(&mut Budget::brief()) == Some(false)
            || (host.as_bytes() != protected_host && names_host())
    }

    /// Whether a connection for this server name is another namespace's than the entry.
    pub fn is_foreign(&self, server_name: &str, entry: &Entry) -> bool {
        self.owner(server_name)
            .is_some_and(|owner| !owner.admits(&entry.owner, &entry.rule))
    }

    /// The Secret of a CA, if clients of this server name are to be asked for a certificate.
    pub fn client_authority(&self, server_name: &str) -> Option<&ObjectKey> {
        let mut all = self
            .hosts_of(server_name)
            .filter_map(|(host, is_deep)| host.client_authority.as_ref().filter(|_| !is_deep));
        let is_own = |its_owner: &Arc<str>| {
            self.owner(server_name)
                .is_none_or(|owner| owner.namespace == *its_owner)
        };
        all.find(|(its_owner, _)| is_own(its_owner))
            .map(|(_, secret)| secret)
    }

    /// The rule for a connection whose TLS the backend ends.
    pub fn passthrough(&self, server_name: &str) -> Option<&Arc<Rule>> {
        let owner = self.owner(server_name);
        for (host, is_deep) in self.hosts_of(server_name) {
            // The wildcard of an Ingress stands for one label.
            let reaches = |rule: &Rule| !is_deep || rule.origin.kind != Kind::Ingress;
            let counts = |its_owner, rule| {
                reaches(rule) && owner.is_none_or(|owner| owner.admits(its_owner, rule))
            };
            if let Some((_, rule)) = host
                .passthrough
                .as_ref()
                .filter(|(its_owner, rule)| counts(its_owner, rule))
            {
                return Some(rule);
            }
            let has_certificate = host
                .certificates
                .iter()
                .any(|it| owner.is_none_or(|own| own.namespace == it.owner));
            if (has_certificate && !is_deep)
                || host
                    .entries
                    .iter()
                    .any(|entry| counts(&entry.owner, &entry.rule))
            {
                return None;
            }
        }
        None
    }

    /// The Secrets that may have the certificate for a name, the most specific first. Those of
    /// another namespace count only if the name's owner has none, and if that namespace shares them
    /// with it.
    pub fn certificates<'a>(&'a self, server_name: &str) -> impl Iterator<Item = &'a ObjectKey> {
        let owner = self.owner(server_name);
        let all = move || {
            let hosts = self.hosts_of(server_name);
            hosts.flat_map(|(host, is_deep)| {
                host.certificates
                    .iter()
                    .filter(move |it| it.is_deep || !is_deep)
            })
        };
        let is_own = move |it: &Certificate| {
            owner.is_none_or(|owner| {
                owner.namespace == it.owner || owner.gateways.contains(&it.namespace)
            })
        };
        let lender = owner
            .and_then(|owner| owner.lender.as_ref())
            .filter(|_| !all().any(is_own));
        let is_lent = move |it: &Certificate| lender == Some(&it.owner);
        all()
            .filter(move |it| is_own(it) || is_lent(it))
            .map(|it| &it.secret)
    }
}
