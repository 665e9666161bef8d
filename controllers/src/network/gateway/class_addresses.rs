//! The address that an administrator gives an IngressClass. A Service leads from it to the nodes'
//! gateways. Pure.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_routing::SERVICE_TYPE;
use keelson_routing::addresses::{Class, EXCLUSIVE, service_of};
use keelson_routing::ingress::Ingress;
use keelson_routing::meta::Problem;
use keelson_routing::plan::Objects;
use keelson_routing::published::{NAMESPACE, service_name};

use super::services::Address;
use super::view::{INGRESS_PORTS, View};

pub struct Classes<'a> {
    all: &'a [Arc<Class>],
    /// Our IngressClasses that have annotations about an address, or that lack an address.
    classes: Vec<&'a Class>,
    objects: &'a Objects,
}

impl<'a> Classes<'a> {
    pub fn of(all: &'a [Arc<Class>], objects: &'a Objects) -> Classes<'a> {
        let needs_care = |class: &&Class| {
            class.request.is_some() || class.problem.is_some() || class.awaits_choice(all)
        };
        Classes {
            all,
            classes: all.iter().map(Arc::as_ref).filter(needs_care).collect(),
            objects,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.classes.is_empty()
    }

    /// Also of a class without Ingresses, so that its address does not go to somebody else
    /// meanwhile.
    pub fn wanted(&self) -> impl Iterator<Item = Address<'a>> {
        self.classes.iter().filter_map(|class| {
            let request = class.request.as_ref()?;
            Some(Address {
                owner: &class.meta,
                service_type: "LoadBalancer",
                ports: INGRESS_PORTS.into(),
                addresses: request.addresses.clone(),
                pool: request.pool.as_deref(),
                exclusive: request.exclusive,
            })
        })
    }

    fn class_of(&self, ingress: &Ingress) -> Option<&'a Class> {
        let uid = &self.objects.class_of(ingress)?.meta.uid;
        self.classes
            .iter()
            .copied()
            .find(|class| class.meta.uid == *uid)
    }

    /// Returns the only addresses at which the Ingress is served, or `None` if it is served at the
    /// nodes' addresses.
    pub fn exclusive_addresses(&self, ingress: &Ingress) -> Option<Vec<IpAddr>> {
        let is_of_node = |address: &IpAddr| self.objects.node_addresses.contains(address);
        self.class_of(ingress)?
            .exclusive_addresses(self.all, &self.objects.services, is_of_node)
    }

    /// Returns the addresses or host names for the Ingress's status, or `None` if those of the
    /// nodes belong there.
    pub fn addresses(&self, ingress: &Ingress) -> Option<Vec<String>> {
        let service = service_of(&self.class_of(ingress)?.meta, &self.objects.services);
        let entries = service.and_then(|service| {
            service
                .status
                .as_ref()?
                .load_balancer
                .as_ref()?
                .ingress
                .as_ref()
        });
        let assigned = entries
            .into_iter()
            .flatten()
            .filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()));
        let is_own = |text: &&String| {
            !text
                .parse()
                .is_ok_and(|address| self.objects.node_addresses.contains(&address))
        };
        let own = Vec::from_iter(assigned.filter(is_own).cloned());
        (!own.is_empty() || self.exclusive_addresses(ingress).is_some()).then_some(own)
    }

    /// Returns why no client outside the cluster reaches the Ingress, if its class lacks its
    /// address.
    pub fn address_problem(&self, ingress: &Ingress, view: &View) -> Option<Problem> {
        self.addresses(ingress).filter(Vec::is_empty)?;
        let class = self.class_of(ingress)?;
        if class.request.is_none() {
            return Some(lacks_choice(class));
        }
        let class = &class.meta;
        // The class has only just been annotated.
        let service = view
            .services
            .get(NAMESPACE, &service_name(&class.uid))?
            .metadata
            .name
            .as_deref()?;
        let message = format!(
            "The IngressClass {} has no address yet, and its Ingresses are served nowhere else. It needs a free address of a pool: \
             see the ConfigMap {NAMESPACE}/load-balancer-pools and the events of the Service {NAMESPACE}/{service}",
            class.key.name
        );
        Some(Problem::new("AddressNotAssigned", message))
    }

    pub fn problems(&self) -> impl Iterator<Item = (ObjectReference, Problem)> {
        self.classes.iter().filter_map(|class| {
            let problem = class
                .problem
                .clone()
                .or_else(|| class.awaits_choice(self.all).then(|| lacks_choice(class)))?;
            Some((class.meta.reference_as("IngressClass"), problem))
        })
    }
}

fn lacks_choice(class: &Class) -> Problem {
    let message = format!(
        "The IngressClass {} has no address, and may be a private one. Annotate it with {SERVICE_TYPE}=LoadBalancer for an address \
         of its own, or with {EXCLUSIVE}=false to serve it at the nodes' addresses",
        class.meta.key.name
    );
    Problem::new("AddressNotAssigned", message)
}
