//! The address of a pool that an administrator gives an IngressClass. A Service leads from it to the nodes' gateways, which serve
//! there what they serve at the nodes' addresses. Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::IngressClass;
use keelson_claims::annotations::{ADDRESSES, POOL};
use keelson_routing::SERVICE_TYPE;
use keelson_routing::ingress::Ingress;
use keelson_routing::meta::{Meta, Problem, annotation};
use keelson_routing::plan::Objects;
use keelson_routing::published::{NAMESPACE, service_name};

use super::services::Address;
use super::view::{INGRESS_PORTS, View};

struct Class {
    meta: Meta,
    class: Arc<IngressClass>,
    /// It has the Ingresses that name no class.
    is_default: bool,
    is_valid: bool,
}

/// Those of ours that have the annotation.
pub struct Classes(Vec<Class>);

impl Classes {
    pub fn of<'a>(all: impl Iterator<Item = &'a Arc<IngressClass>>, objects: &Objects) -> Classes {
        let ours = || objects.ingress_classes.iter().filter(|class| class.is_ours);
        let default = ours().find(|class| class.is_default).map(|class| &class.meta.uid);
        let read = |class: &Arc<IngressClass>| {
            let is_valid = annotation(&class.metadata, SERVICE_TYPE)? == "LoadBalancer";
            let meta = Some(Meta::from(&class.metadata)).filter(|meta| ours().any(|it| it.meta.uid == meta.uid))?;
            Some(Class { is_default: default == Some(&meta.uid), class: class.clone(), meta, is_valid })
        };
        Classes(all.filter_map(read).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Also of a class without Ingresses, so that its address does not go to somebody else meanwhile.
    pub fn wanted(&self) -> impl Iterator<Item = Address<'_>> {
        self.0.iter().filter(|it| it.is_valid).map(|Class { meta, class, .. }| {
            let first = |keys: [&str; 3]| keys.into_iter().find_map(|key| annotation(&class.metadata, key));
            let (addresses, pool) = (first(ADDRESSES).map(str::to_owned), first(POOL));
            Address { owner: meta, service_type: "LoadBalancer", ports: INGRESS_PORTS.into(), addresses, pool }
        })
    }

    /// None while its class has none.
    pub fn addresses(&self, ingress: &Ingress, view: &View) -> Option<Vec<String>> {
        let is_its = |it: &&Class| ingress.class.as_ref().map_or(it.is_default, |name| **name == *it.meta.key.name);
        let service = view.services.get(NAMESPACE, &service_name(&self.0.iter().find(is_its)?.meta.uid))?;
        let assigned = service.status.as_ref()?.load_balancer.as_ref()?.ingress.iter().flatten();
        Some(Vec::from_iter(assigned.filter_map(|entry| entry.ip.clone()))).filter(|all| !all.is_empty())
    }

    pub fn problems(&self) -> impl Iterator<Item = (ObjectReference, Problem)> {
        self.0.iter().filter(|it| !it.is_valid).map(|it| {
            let message = format!("{SERVICE_TYPE} can only be LoadBalancer, and is ignored");
            (it.meta.reference_as("IngressClass"), Problem::new("InvalidAnnotation", message))
        })
    }
}
