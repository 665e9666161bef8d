//! Which hosts each Secret's certificate is to have, and how each may be proved. Pure.
//!
//! DNS-01 is done with the administrator's credentials, and so proves nothing about who asks. It is
//! only for the namespace that owns a name, and a wildcard only if no name under it is another's.
//! Asking for a wildcard is no claim to it: an annotation must not take hosts from anybody.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::ObjectKey;
use keelson_host_claims::reservations::is_host;
use keelson_routing::meta::{Kind, Origin};
use keelson_routing::plan::Plan;
use keelson_routing::published::NAMESPACE;
use keelson_routing::table::Frontend;

use super::credentials::DNS_SECRET;
use super::dns::{self, Provider};
use super::settings::Settings;

/// As many as Let's Encrypt allows.
pub const MAX_HOSTS: usize = 100;

#[derive(Clone)]
pub enum Proof {
    Http,
    /// DNS-01 is allowed, in this domain of the provider. Whether it is used is a
    /// [choice](super::choice).
    Dns(Arc<Provider>, String),
}

pub type Hosts = BTreeMap<Arc<str>, Proof>;

/// What is wanted of one Secret.
#[derive(Default)]
pub struct Request<'a> {
    pub askers: Vec<(&'a Arc<Origin>, ObjectReference)>,
    pub hosts: Hosts,
    /// The wildcards that it does not get, and why.
    pub denied: BTreeMap<Arc<str>, String>,
}

impl Request<'_> {
    /// The annotation of a Secret that has this certificate.
    pub fn describe(&self, directory: &str) -> String {
        self.hosts
            .keys()
            .fold(directory.to_owned(), |text, host| text + " " + host)
    }

    /// Whether a Secret with this annotation has what is wanted. One with a wildcard that is denied
    /// by now is left until it is due, so that a moment without credentials does not replace it
    /// with less.
    pub fn is_met_by(&self, ordered: &str, directory: &str) -> bool {
        let mut words = ordered.split(' ');
        let (its_directory, hosts) = (words.next(), words.collect::<BTreeSet<&str>>());
        let has = |host: &str| {
            hosts.contains(host) || wildcard_of(host).is_some_and(|it| hosts.contains(&*it))
        };
        its_directory == Some(directory)
            && self.hosts.keys().all(|host| has(host))
            && hosts
                .iter()
                .all(|host| self.hosts.contains_key(*host) || self.denied.contains_key(*host))
    }

    /// Why no order can be placed.
    pub fn obstacle(&self) -> Option<String> {
        if self.hosts.len() > MAX_HOSTS {
            return Some(format!(
                "a certificate may have {MAX_HOSTS} hosts. Use several Secrets"
            ));
        }
        self.hosts.values().find_map(|proof| match proof {
            Proof::Dns(provider, _) => provider.mistake().map(str::to_owned),
            Proof::Http => None,
        })
    }
}

fn wildcard_of(host: &str) -> Option<String> {
    Some(format!("*{}", &host[host.find('.')?..])).filter(|wildcard| wildcard != host)
}

/// Each Secret that an object wants filled, with the host for which it names it.
fn asked(plan: &Plan) -> Vec<(&Arc<Origin>, ObjectReference, &Arc<str>, &ObjectKey)> {
    let mut all = Vec::new();
    for ingress in plan.ingresses.iter().filter(|ingress| ingress.acme) {
        all.extend(ingress.tls.iter().map(|(host, secret)| {
            (
                &ingress.origin,
                ingress.meta.reference(Kind::Ingress),
                host,
                secret,
            )
        }));
    }
    for report in plan.gateways.iter().filter(|report| report.gateway.acme) {
        let gateway = &report.gateway;
        for (listener, own) in gateway
            .listeners
            .iter()
            .zip(&report.listeners)
            .filter(|(_, own)| own.is_served)
        {
            // A grant to read a Secret is none to write it.
            let secrets = own
                .certificates
                .iter()
                .filter(|secret| secret.namespace == gateway.meta.key.namespace);
            all.extend(secrets.map(|secret| {
                (
                    &gateway.origin,
                    gateway.reference(),
                    &listener.hostname,
                    secret,
                )
            }));
        }
    }
    all
}

pub fn is_any(plan: &Plan) -> bool {
    plan.ingresses.iter().any(|it| it.acme) || plan.gateways.iter().any(|it| it.gateway.acme)
}

pub fn of<'a>(plan: &'a Plan, settings: &Settings) -> BTreeMap<&'a ObjectKey, Request<'a>> {
    let (owners, mut requests) = (Owners::of(plan), BTreeMap::<_, Request<'a>>::new());
    for (origin, reference, host, secret) in asked(plan) {
        let (request, namespace) = (requests.entry(secret).or_default(), &*secret.namespace);
        if request
            .askers
            .last()
            .is_none_or(|(last, _)| *last != origin)
        {
            request.askers.push((origin, reference));
        }
        let by_dns = dns::provider_of(&settings.providers, host.trim_start_matches("*."));
        let by_dns =
            by_dns.map(|(provider, domain)| Proof::Dns(provider.clone(), domain.to_owned()));
        if host.starts_with('*') {
            match owners
                .check_wildcard(host, namespace)
                .and_then(|()| by_dns.ok_or_else(|| no_provider(settings)))
            {
                Ok(proof) => drop(request.hosts.insert(host.clone(), proof)),
                Err(why) => drop(request.denied.insert(host.clone(), why)),
            }
        } else if plan
            .orders
            .get(secret)
            .is_some_and(|order| order.hosts.contains(host))
        {
            let proof = by_dns.filter(|_| owners.has(host, namespace));
            request
                .hosts
                .insert(host.clone(), proof.unwrap_or(Proof::Http));
        }
    }
    for request in requests.values_mut() {
        // Let's Encrypt rejects an order that has a name beside its wildcard.
        let wildcards: HashSet<Arc<str>> = request
            .hosts
            .keys()
            .filter(|it| it.starts_with('*'))
            .cloned()
            .collect();
        request.hosts.retain(|host, _| {
            wildcard_of(host).is_none_or(|wildcard| !wildcards.contains(&*wildcard))
        });
    }
    requests
}

fn no_provider(settings: &Settings) -> String {
    let without_domains = settings
        .providers
        .iter()
        .filter(|provider| provider.domains.is_empty());
    without_domains.filter_map(|provider| provider.mistake()).next().map(str::to_owned).unwrap_or(format!(
        "a wildcard needs DNS-01, and there are no credentials for its domain. An administrator can put them into the \
         Secret {NAMESPACE}/{DNS_SECRET}"
    ))
}

struct Owners<'a> {
    /// Any at the nodes' addresses: each knows the owners of all names.
    frontend: Option<&'a Frontend>,
    /// The namespaces that have hosts directly below a domain, keyed by that domain. Each comes
    /// with the namespace whose certificate it may use.
    below: HashMap<&'a str, HashSet<(&'a str, Option<&'a str>)>>,
}

impl<'a> Owners<'a> {
    fn of(plan: &'a Plan) -> Owners<'a> {
        let frontend = plan
            .table
            .frontends
            .iter()
            .find(|(site, _)| site.address.is_none())
            .map(|(_, it)| it);
        let mut below: HashMap<_, HashSet<_>> = HashMap::new();
        for (host, namespace, lender) in frontend.into_iter().flat_map(Frontend::held_hosts) {
            if let Some((_, domain)) = host.split_once('.') {
                below.entry(domain).or_default().insert((namespace, lender));
            }
        }
        Owners { frontend, below }
    }

    fn has(&self, host: &str, namespace: &str) -> bool {
        is_host(host) && self.frontend.and_then(|frontend| frontend.holder(host)) == Some(namespace)
    }

    /// The error names neither another namespace nor its hosts.
    fn check_wildcard(&self, wildcard: &str, namespace: &str) -> Result<(), String> {
        if !self.has(wildcard, namespace) {
            return Err("this namespace does not own that wildcard. Name it in a rule of an Ingress, or have an \
                        administrator reserve it"
                .to_owned());
        }
        // Guests are there by the owner's leave and are served under its certificate, so none can
        // stop its renewal.
        let mut below = self
            .below
            .get(wildcard.trim_start_matches("*."))
            .into_iter()
            .flatten();
        if below.any(|(owner, lender)| *owner != namespace && *lender != Some(namespace)) {
            return Err(
                "it would be valid for a host of another namespace. Name your hosts one by one"
                    .to_owned(),
            );
        }
        Ok(())
    }
}
