//! From objects to the routing table, and to reports on what is not served: pure.
//!
//! Each Ingress, listener and route makes claims to hosts. A host belongs to one namespace, and the claims that stand become
//! the table. The table depends neither on Services nor on Secrets, so their changes need no new plan.

mod claims;
mod gateways;
mod ingresses;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use keelson_client::ObjectKey;

use crate::gateway::{Gateway, GatewayClass, Namespace, ReferenceGrant};
use crate::ingress::{Ingress, IngressClass};
use crate::meta::{Origin, Problem};
use crate::route::Route;
use crate::table::Table;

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
    /// Those that give Gateways their own addresses.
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
}

/// The namespace of each host.
pub type Owners = HashMap<Arc<str>, Arc<str>>;

#[derive(Default)]
pub struct Plan {
    pub table: Table,
    /// Those of our classes.
    pub ingresses: Vec<Arc<Ingress>>,
    pub gateways: Vec<GatewayReport>,
    /// Those with a parent of our classes.
    pub routes: Vec<RouteReport>,
    /// For the next plan.
    pub owners: Owners,
    /// The owners of the hosts that several namespaces claim.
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
    /// Of its own Service, if its class gives it one.
    pub service_type: Option<&'static str>,
    pub own_addresses: Vec<IpAddr>,
    /// In the order of the Gateway's.
    pub listeners: Vec<ListenerReport>,
}

#[derive(Default)]
pub struct ListenerReport {
    pub conflict: Option<Problem>,
    pub unresolved: Option<Problem>,
    /// Those that it may use.
    pub certificates: Vec<ObjectKey>,
    pub attached_routes: u32,
    pub is_served: bool,
}

pub struct RouteReport {
    pub route: Arc<Route>,
    /// Each parent of ours by its index, with why it does not accept the route.
    pub parents: Vec<(usize, Option<Problem>)>,
    pub unresolved: Option<Problem>,
}

/// A namespace in `owners` keeps its host for as long as it claims it. Any other host goes to the oldest claim.
pub fn plan(objects: &Objects, owners: &Owners) -> Plan {
    let (mut plan, mut claims) = (Plan::default(), Vec::new());
    ingresses::add(objects, &mut plan, &mut claims);
    gateways::add(objects, &mut plan, &mut claims);
    claims::settle(claims, owners, &mut plan);
    plan
}
