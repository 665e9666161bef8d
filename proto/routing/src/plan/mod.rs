//! From objects to the routing table, and to reports on what is not served: pure.
//!
//! Each Ingress, listener and route makes claims to hosts. A host belongs to one namespace, and the
//! claims that stand become the table. The table depends neither on Services nor on Secrets, so
//! their changes need no new plan.

mod aliases;
mod claim;
mod claims;
mod exclusive;
mod forwards;
mod gateways;
mod hostless;
mod ingresses;
mod owners;
mod paths;
mod ports;
mod references;
mod routes;
mod servers;
mod sets;
mod sign_ons;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use keelson_client::ObjectKey;
use keelson_host_claims::reservations::Reservations;

pub use self::forwards::{Forwarding, PortRouteReport, plan_forwards};
use crate::addresses::Class;
use crate::gateway::{Gateway, GatewayClass, Listener, Namespace, ReferenceGrant};
use crate::ingress::{Ingress, IngressClass};
use crate::meta::{Origin, Problem};
use crate::route::Route;
use crate::table::{Frontend, Site, Table};
use crate::unsupported::UNSUPPORTED;

/// Each list is in the order of namespaces and names.
#[derive(Default)]
pub struct Objects {
    pub ingress_classes: Vec<Arc<IngressClass>>,
    pub ingresses: Vec<Arc<Ingress>>,
    pub gateway_classes: Vec<Arc<GatewayClass>>,
    pub gateways: Vec<Arc<Gateway>>,
    pub routes: Vec<Arc<Route>>,
    pub grants: Vec<Arc<ReferenceGrant>>,
    pub namespaces: Vec<Arc<Namespace>>,
    /// The Services that give Gateways and IngressClasses their own addresses.
    pub services: Vec<Arc<Service>>,
    /// No Gateway has one of these to itself.
    pub node_addresses: HashSet<IpAddr>,
}

impl Objects {
    /// Whether an administrator has installed another controller.
    pub fn have_other_controller(&self) -> bool {
        self.ingress_classes.iter().any(|class| !class.is_ours)
            || self.gateway_classes.iter().any(|class| !class.is_ours)
    }

    /// Returns the class of an Ingress. As in admission, another controller's default class goes
    /// before ours.
    pub fn class_of(&self, ingress: &Ingress) -> Option<&Arc<IngressClass>> {
        let mut classes = self.ingress_classes.iter();
        match &ingress.class {
            Some(name) => classes.find(|class| *class.meta.key.name == **name),
            None => classes
                .filter(|class| class.is_default)
                .min_by_key(|class| class.is_ours),
        }
    }
}

/// What is being served: the namespace of each host, and under keys with a blank, which no host
/// has, its guests and the state of each port.
pub type Owners = HashMap<Arc<str>, Arc<str>>;

#[derive(Default)]
pub struct Plan {
    pub table: Table,
    /// The Ingresses of our classes.
    pub ingresses: Vec<Arc<Ingress>>,
    pub gateways: Vec<GatewayReport>,
    /// Reports on the routes that have a parent of one of our classes.
    pub routes: Vec<RouteReport>,
    /// For the next plan.
    pub owners: Owners,
    /// The entries of `owners` that the next plan could not work out alone: the owners of ports,
    /// and of hosts that several namespaces claim.
    pub contested: BTreeMap<String, String>,
    /// The first host that each object did not get.
    pub conflicts: HashMap<Arc<Origin>, Problem>,
    /// The certificates that ACME is to provide, by their Secrets.
    pub orders: BTreeMap<ObjectKey, Order>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    pub origin: Arc<Origin>,
    pub hosts: BTreeSet<Arc<str>>,
}

pub struct GatewayReport {
    pub gateway: Arc<Gateway>,
    pub rejected: Option<Problem>,
    /// The type of the Gateway's own Service, if its class gives it one.
    pub service_type: Option<&'static str>,
    pub own_addresses: Vec<IpAddr>,
    /// A report for each listener, in the order of the Gateway's listeners.
    pub listeners: Vec<ListenerReport>,
}

impl GatewayReport {
    fn sites(&self, listener: &Listener) -> Vec<Site> {
        let site = |address| Site {
            address,
            port: listener.port,
        };
        match self.service_type {
            Some(_) => self
                .own_addresses
                .iter()
                .map(|address| site(Some(*address)))
                .collect(),
            None => vec![site(None)],
        }
    }
}

#[derive(Default)]
pub struct ListenerReport {
    pub conflict: Option<Problem>,
    pub unresolved: Option<Problem>,
    /// The certificates that the listener may use.
    pub certificates: Vec<ObjectKey>,
    pub attached_routes: u32,
    pub is_served: bool,
}

impl ListenerReport {
    fn is_closed(&self) -> bool {
        self.unresolved
            .as_ref()
            .is_some_and(|problem| problem.reason == UNSUPPORTED)
    }
}

pub struct RouteReport {
    pub route: Arc<Route>,
    /// Each parent of ours by its index, with why it does not accept the route.
    pub parents: Vec<(usize, Option<Problem>)>,
    pub unresolved: Option<Problem>,
}

/// A namespace in `owners` keeps its host for as long as it claims it. Any other host goes to the
/// earliest claim. What an administrator has reserved goes before all claims, and `classes` may
/// have addresses of their own.
pub fn plan(
    objects: &Objects,
    classes: &[Arc<Class>],
    owners: &Owners,
    reservations: &Reservations,
) -> Plan {
    let (mut plan, mut claims) = (Plan::default(), Vec::new());
    let aliased = ingresses::add(objects, classes, &mut plan, &mut claims);
    gateways::add(objects, owners, &mut plan, &mut claims);
    claims::settle(claims, owners, reservations, &mut plan);
    sets::isolate(&mut plan);
    aliases::close(&aliased, &mut plan);
    sign_ons::close_misdirected(&mut plan);
    // A Service that got these ports would get the requests for all reserved hosts.
    if !reservations.is_empty() && !objects.have_other_controller() {
        plan.table.frontends.entry(claim::HTTP).or_default();
        plan.table
            .frontends
            .entry(claim::HTTPS)
            .or_insert_with(|| Frontend {
                tls: true,
                ..Frontend::default()
            });
    }
    exclusive::close_other_ports(objects, &mut plan);
    plan
}
