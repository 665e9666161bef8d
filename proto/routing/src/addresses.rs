//! The addresses that IngressClasses and Gateways have of their own.
//!
//! The controller gives each owner a Service that leads to the nodes' gateways, and marks it with
//! [`EXCLUSIVE`]. Nodes go by that mark alone.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_host_claims::annotations::{ADDRESSES, POOL};
use serde::Deserialize;

use crate::ingress::IngressClass;
use crate::meta::{Document, Meta, Problem, annotation};
use crate::{SERVICE_TYPE, cached, published};

/// On an IngressClass, a Gateway and their Services. Unless it is `"false"`, the owner's addresses
/// serve nobody else's routes, and the Ingresses of a class are served nowhere else.
pub const EXCLUSIVE: &str = "keelson.dev/exclusive-address";

/// The name of the class that a cluster has from its start.
const BUILT_IN: &str = "keelson";
/// The names that other controllers give their class unless they are told otherwise.
const STOCK_NAMES: [&str; 2] = ["nginx", "traefik"];

/// Returns the value of [`EXCLUSIVE`]. A mistyped value counts as true, so that it exposes nothing.
pub fn exclusive_setting(metadata: &ObjectMeta) -> Option<bool> {
    annotation(metadata, EXCLUSIVE).map(|value| value != "false")
}

cached!(Class);

/// An IngressClass with what it asks for.
#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Class {
    pub meta: Meta,
    pub class: Arc<IngressClass>,
    /// It is `None` unless the class is ours and asks for an address.
    pub request: Option<Request>,
    /// It asks to be served at the nodes' addresses.
    shares: bool,
    /// An annotation that has no effect.
    pub problem: Option<Problem>,
}

#[derive(Debug)]
pub struct Request {
    pub addresses: Option<String>,
    pub pool: Option<String>,
    pub exclusive: Option<bool>,
}

impl From<Document> for Class {
    fn from(document: Document) -> Class {
        let metadata = &document.metadata;
        let first = |keys: [&str; 3]| {
            keys.into_iter()
                .find_map(|key| annotation(metadata, key))
                .map(str::to_owned)
        };
        let request = Request {
            addresses: first(ADDRESSES),
            pool: first(POOL),
            exclusive: exclusive_setting(metadata),
        };
        let names_address = request.addresses.is_some()
            || request.pool.is_some()
            || request.exclusive == Some(true);
        let shares = request.exclusive == Some(false);
        let service_type = annotation(metadata, SERVICE_TYPE);
        let request = (service_type == Some("LoadBalancer")).then_some(request);
        let problem = (request.is_none() && (service_type.is_some() || names_address)).then(|| {
            let message = format!(
                "The class has no address of its own. Annotate it with {SERVICE_TYPE}=LoadBalancer"
            );
            Problem::new("InvalidAnnotation", message)
        });
        let class = Arc::new(IngressClass::from(document));
        let (request, problem) = if class.is_ours {
            (request, problem)
        } else {
            (None, None)
        };
        Class {
            meta: class.meta.clone(),
            class,
            request,
            shares,
            problem,
        }
    }
}

impl Class {
    /// Returns true if the class has no address, and nobody has said that its Ingresses belong at
    /// those of the nodes.
    ///
    /// A further class is mostly a private one, whose controller had an address of its own. So only
    /// the built-in class and the one that takes over from a stock installation are served unasked.
    pub fn awaits_choice(&self, all: &[Arc<Class>]) -> bool {
        let ours = || all.iter().filter(|other| other.class.is_ours);
        let stock = ours().filter(|other| {
            other.request.is_none() && STOCK_NAMES.contains(&&*other.meta.key.name)
        });
        let is_first_stock = stock
            .min_by_key(|other| other.meta.created)
            .is_some_and(|it| it.meta.uid == self.meta.uid);
        let is_served_unasked =
            &*self.meta.key.name == BUILT_IN || is_first_stock || ours().count() == 1;
        self.class.is_ours && self.request.is_none() && !self.shares && !is_served_unasked
    }

    /// Returns the only addresses at which its Ingresses are served, or `None` if they are served
    /// at the nodes' addresses. A class whose Service has not been made yet is served nowhere.
    pub fn exclusive_addresses(
        &self,
        all: &[Arc<Class>],
        services: &[Arc<Service>],
        is_of_node: impl Fn(&IpAddr) -> bool,
    ) -> Option<Vec<IpAddr>> {
        if self.request.is_none() {
            return self.awaits_choice(all).then(Vec::new);
        }
        let Some(service) = service_of(&self.meta, services) else {
            return Some(Vec::new());
        };
        is_exclusive(service).then(|| {
            all_of(service)
                .filter(|address| !is_of_node(address))
                .collect()
        })
    }
}

/// Finds the Service of an IngressClass or a Gateway.
pub fn service_of<'a>(owner: &Meta, services: &'a [Arc<Service>]) -> Option<&'a Service> {
    let name = Some(published::service_name(&owner.uid));
    services
        .iter()
        .map(Arc::as_ref)
        .find(|service| service.metadata.name == name)
}

pub(crate) fn is_exclusive(service: &Service) -> bool {
    exclusive_setting(&service.metadata) == Some(true)
}

/// Returns the addresses in the Service's status. Without pools, those are the nodes' own.
pub(crate) fn assigned(service: &Service) -> impl Iterator<Item = IpAddr> {
    let entries = service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    entries
        .flatten()
        .filter_map(|entry| entry.ip.as_ref()?.parse().ok())
}

pub(crate) fn cluster_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let written = service
        .spec
        .iter()
        .filter_map(|spec| spec.cluster_ips.as_ref())
        .flatten();
    written.filter_map(|address| address.parse().ok())
}

pub(crate) fn all_of(service: &Service) -> impl Iterator<Item = IpAddr> {
    assigned(service).chain(cluster_ips(service))
}

/// Returns each node port of an exclusive class, with the address for which it stands.
///
/// A cloud's load balancer connects to a node's address, so only the port shows for which class a
/// connection is.
pub fn node_ports(classes: &[Arc<Class>], services: &[Arc<Service>]) -> Vec<(u16, IpAddr)> {
    let mut all = Vec::new();
    for service in classes
        .iter()
        .filter_map(|class| service_of(&class.meta, services))
    {
        let Some(address) = cluster_ips(service)
            .next()
            .filter(|_| is_exclusive(service))
        else {
            continue;
        };
        let ports = service
            .spec
            .iter()
            .flat_map(|spec| spec.ports.iter().flatten());
        all.extend(ports.filter_map(|port| Some((port.node_port?.try_into().ok()?, address))));
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns those of the classes that wait. The first is the oldest, and a name that ends in `!`
    /// has made its choice.
    fn waiting(names: &[&str]) -> Vec<String> {
        let class = |(index, name): (usize, &&str)| {
            let annotations = if name.ends_with('!') {
                json!({ EXCLUSIVE: "false" })
            } else {
                json!({})
            };
            let metadata = json!({ "name": name.trim_end_matches('!'), "uid": name, "annotations": annotations,
                "creationTimestamp": format!("203{index}-01-01T00:00:00Z") });
            let class =
                json!({ "metadata": metadata, "spec": { "controller": crate::CONTROLLER } });
            Arc::new(serde_json::from_value::<Class>(class).expect("a class"))
        };
        let all = Vec::from_iter(names.iter().enumerate().map(class));
        all.iter()
            .filter(|class| class.awaits_choice(&all))
            .map(|class| class.meta.key.name.to_string())
            .collect()
    }

    #[test]
    fn a_further_class_without_an_address_waits_for_a_choice() {
        assert_eq!(
            waiting(&["keelson", "nginx-internal", "nginx"]),
            ["nginx-internal"]
        );
        assert_eq!(waiting(&["keelson", "traefik", "nginx"]), ["nginx"]);
        assert_eq!(
            waiting(&["keelson", "traefik", "nginx!", "public!"]),
            [""; 0]
        );
        assert_eq!(waiting(&["own"]), [""; 0]);
    }
}
