//! What an object asks for on one host.

use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_host_claims::{Rank, Since};

use crate::gateway::Gateway;
use crate::meta::{Kind, Origin};
use crate::middleware::Middleware;
use crate::rule::Rule;
use crate::table::Site;

pub(super) const HTTP: Site = Site {
    address: None,
    port: 80,
};

pub(super) const HTTPS: Site = Site {
    address: None,
    port: 443,
};

pub(super) struct Claim<'a> {
    pub site: Site,
    /// Empty for any.
    pub host: Arc<str>,
    /// A route claims for the namespace of its Gateway or ListenerSet, whose author has admitted
    /// it.
    pub namespace: &'a Arc<str>,
    pub since: Since,
    /// The object's creation time, in seconds. If two equal rules both stand, the older one goes
    /// first.
    pub created: i64,
    pub shares: &'a Arc<[String]>,
    pub origin: &'a Arc<Origin>,
    /// A wildcard that the object names only for the certificate of hosts under it. Teams copy one
    /// certificate to each namespace, so it keeps no other namespace from a name, or from the
    /// wildcard itself.
    pub is_open: bool,
    pub used: Use,
}

#[derive(Clone)]
pub(super) enum Use {
    /// The object names the host, whether or not it serves anything there.
    Name,
    /// It asks for TLS without a certificate of its own, and so takes one that another namespace
    /// shares.
    AnyCertificate,
    Http {
        rule: Arc<Rule>,
        middleware: Option<Arc<Middleware>>,
        redirects_to_https: bool,
        is_last_resort: bool,
    },
    Passthrough(Arc<Rule>),
    Certificate(ObjectKey),
    /// ACME is to put a certificate for the host into this Secret.
    Order(ObjectKey),
}

impl Use {
    pub fn redirect(rule: Arc<Rule>, middleware: Option<Arc<Middleware>>) -> Use {
        Use::Http {
            rule,
            middleware,
            redirects_to_https: false,
            is_last_resort: false,
        }
    }
}

impl<'a> Claim<'a> {
    pub fn of_gateway(
        gateway: &'a Gateway,
        site: Site,
        host: Arc<str>,
        since: Since,
        used: Use,
    ) -> Claim<'a> {
        let (namespace, created) = (&gateway.meta.key.namespace, gateway.meta.created);
        let (shares, origin) = (&gateway.shares, &gateway.origin);
        Claim {
            site,
            host,
            namespace,
            since,
            created,
            shares,
            origin,
            is_open: false,
            used,
        }
    }

    /// Returns false at a Gateway's own address. That of an IngressClass is open to all namespaces.
    pub fn has_other_tenants(&self) -> bool {
        self.site.address.is_none() || self.origin.kind == Kind::Ingress
    }

    /// Nobody owns "any host". A certificate is good at every address, so an order needs its host
    /// everywhere.
    pub fn is_exclusive(&self) -> bool {
        !self.host.is_empty() && (self.has_other_tenants() || matches!(self.used, Use::Order(_)))
    }

    pub fn rank(&self) -> Rank {
        match self.used {
            // These kept nobody out before claims were recorded, so they take nothing from a claim
            // that did.
            Use::Name | Use::AnyCertificate | Use::Order(_) => Rank::asked(self.since),
            _ => Rank::inheritable(self.since),
        }
    }
}

/// HTTP-01 cannot prove a wildcard, and a grant to read a Secret is none to write it.
pub(super) fn order(host: &str, secret: &ObjectKey, namespace: &str) -> Option<Use> {
    let is_name = !host.is_empty() && !host.starts_with('*');
    (is_name && *secret.namespace == *namespace).then(|| Use::Order(secret.clone()))
}
