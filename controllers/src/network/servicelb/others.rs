//! Recognizes the Services that another load balancer serves, so that the two never fight over a
//! status. Pure.

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};
use keelson_host_claims::service::NODES_CLASS;

/// The ValidatingWebhookConfiguration by which MetalLB is known to be installed. Only an
/// administrator can create it, and unlike MetalLB's CustomResourceDefinitions it does not stay
/// behind.
pub const METALLB_WEBHOOKS: &str = "metallb-webhook-configuration";

/// Why a Service is left to another load balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Other {
    /// An administrator has switched the built-in one off.
    Disabled,
    /// MetalLB clears a status for which it has no address, so the Service has to be left to it
    /// before it has written anything.
    MetalLb,
    /// This field manager has written the Service's addresses.
    Manager(String),
}

impl Other {
    pub fn message(&self) -> String {
        match self {
            Other::Disabled => {
                "The built-in load balancer is disabled, so another has to give this Service an address".into()
            }
            Other::MetalLb => format!(
                "MetalLB is installed, so the built-in load balancer leaves this Service to it. For the nodes' addresses, \
                 create the Service with loadBalancerClass: {NODES_CLASS}"
            ),
            Other::Manager(name) => format!(
                "Another load balancer ({name:.64}) has given this Service its address, so the built-in one leaves it alone. \
                 If you have removed that one, clear status.loadBalancer"
            ),
        }
    }
}

pub fn entries(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    balancer
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

/// Returns the field manager that owns the Service's addresses, unless that is `own`. Informers
/// drop the managed fields.
pub fn other_manager<'a>(service: &'a Service, own: &str) -> Option<&'a str> {
    let mut owners = service
        .metadata
        .managed_fields
        .iter()
        .flatten()
        .filter(|entry| {
            entry
                .fields_v1
                .as_ref()
                .is_some_and(|it| it.0.pointer("/f:status/f:loadBalancer/f:ingress").is_some())
        });
    owners.find_map(|entry| entry.manager.as_deref().filter(|manager| *manager != own))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn only_the_owner_of_the_addresses_counts() {
        let (addresses, conditions) = (
            json!({ "f:loadBalancer": { "f:ingress": {} } }),
            json!({ "f:conditions": {} }),
        );
        for (ours, theirs, expected) in [
            (&addresses, &conditions, None),
            (&conditions, &addresses, Some("controller")),
        ] {
            let entry =
                |manager, fields| json!({ "manager": manager, "fieldsV1": { "f:status": fields } });
            let service = object(
                json!({ "metadata": { "managedFields": [entry("own", ours), entry("controller", theirs)] } }),
            );
            assert_eq!(other_manager(&service, "own"), expected);
        }
    }
}
