//! What is in force: the table, the forwarded ports, and the backends that they name.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_routing::forward::{Forward, Forwards, Transport};
use keelson_routing::meta::Kind;
use keelson_routing::middleware::{SignOn, SignOnServer};
use keelson_routing::rule::{Rule, Target};
use keelson_routing::table::{Site, Table};
use keelson_routing::vouched::{self, Vouched};

use super::backend::Backend;
use super::tee::Allowance;

#[derive(Default)]
pub struct Routes {
    pub table: Table,
    pub forwards: Forwards,
    /// The own address of an IngressClass for which each of these ports of the node stands.
    pub node_ports: HashMap<u16, IpAddr>,
    /// The ports of each Service that is named.
    pub backends: HashMap<ObjectKey, Vec<(BackendKey, Arc<Backend>)>>,
    pub sign_on: HashMap<SignOnKey, Arc<Backend>>,
    /// The headers that no client may send to a Service.
    pub vouched: HashMap<ObjectKey, Vouched>,
    /// The mirroring allowance of each namespace that has mirrors.
    pub allowances: HashMap<Arc<str>, Allowance>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct BackendKey {
    pub target: Target,
    pub purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The requests of HTTPRoutes and GRPCRoutes, for which BackendTLSPolicies hold.
    Route,
    /// The requests of Ingresses, and connections that are passed through.
    Tcp,
    Udp,
}

impl Purpose {
    pub fn of(rule: &Rule) -> Purpose {
        if matches!(rule.origin.kind, Kind::HttpRoute | Kind::GrpcRoute) {
            Purpose::Route
        } else {
            Purpose::Tcp
        }
    }
}

/// The server of a sign-on, and the Service on whose behalf it is asked.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SignOnKey {
    pub service: ObjectKey,
    pub server: Option<SignOnServer>,
    /// The own address of the rule's class, if the server is at the request's own host. Other
    /// classes may have that host too.
    pub address: Option<IpAddr>,
}

impl SignOnKey {
    pub fn of(rule: &Rule, sign_on: &SignOn, site: &Site) -> SignOnKey {
        let service = rule
            .backends
            .first()
            .and_then(|backend| Some(backend.target.as_ref()?.service.clone()));
        let service = service.unwrap_or_else(|| ObjectKey::new(&rule.origin.key.namespace, ""));
        SignOnKey {
            service,
            server: sign_on.server.clone(),
            address: site.address.filter(|_| sign_on.server.is_none()),
        }
    }
}

impl Routes {
    pub fn backend(&self, target: &Target, purpose: Purpose) -> Option<&Arc<Backend>> {
        let all = self.backends.get(&target.service)?;
        all.iter()
            .find(|(key, _)| key.purpose == purpose && key.target == *target)
            .map(|(_, backend)| backend)
    }

    pub fn forward(&self, transport: Transport, to: SocketAddr) -> Option<&Forward> {
        self.forwards.find(transport, to, &self.table)
    }

    /// Gives each target of the table and of the forwards a backend. Those that `before` has keep
    /// their connections.
    pub fn add_backends(&mut self, before: &Routes) {
        self.vouched = vouched::by_service(&self.table);
        let of_rules = self.table.rules().flat_map(|rule| {
            rule.backends
                .iter()
                .flat_map(|backend| &backend.target)
                .map(|target| (target, Purpose::of(rule)))
        });
        let mirrors = self
            .table
            .middlewares()
            .flat_map(|(_, it)| &it.mirrors)
            .map(|it| (&it.target, Purpose::Route));
        let forwarded = self.forwards.iter().flat_map(|((transport, _), forward)| {
            let purpose = if transport == Transport::Udp {
                Purpose::Udp
            } else {
                Purpose::Tcp
            };
            forward
                .backends
                .iter()
                .flat_map(|backend| &backend.target)
                .map(move |target| (target, purpose))
        });
        for (target, purpose) in of_rules.chain(mirrors).chain(forwarded) {
            let of_service = self.backends.entry(target.service.clone()).or_default();
            if of_service
                .iter()
                .all(|(key, _)| key.purpose != purpose || key.target != *target)
            {
                let backend = before.backend(target, purpose).cloned().unwrap_or_default();
                // Most Services have one.
                of_service.reserve_exact(1);
                of_service.push((
                    BackendKey {
                        target: target.clone(),
                        purpose,
                    },
                    backend,
                ));
            }
        }
        for (rule, _) in self
            .table
            .middlewares()
            .filter(|(_, it)| !it.mirrors.is_empty())
        {
            let namespace = &rule.origin.key.namespace;
            let known = || {
                before
                    .allowances
                    .get(namespace)
                    .cloned()
                    .unwrap_or_default()
            };
            self.allowances
                .entry(namespace.clone())
                .or_insert_with(known);
        }
    }
}
