//! The addresses that LoadBalancer Services have from the pools, and how well this node can serve
//! each.
//!
//! Every node translates them. `keelson_virtual_ip` elects the one that holds an address on its
//! interface.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::Path;

use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::address_pools::Pools;
use keelson_client::{Kubeconfig, ObjectKey};
use keelson_objects::virtual_ips::EXCLUDED_LABEL;
use keelson_process::identity::TlsMaterial;
use keelson_virtual_ip::{Fitness, Speaker, Wanted};

use super::frontend::Target;
use super::planner::{self, Plan};

/// The holder renews each of its addresses four times a second.
const MAX_ADDRESSES: usize = 1024;

#[derive(Default)]
pub struct VirtualIps {
    services: HashMap<ObjectKey, Wanted>,
    /// The best that the node is for any address. `None` until it is registered.
    node: Option<Fitness>,
    has_changed: bool,
    /// Started with the first address.
    speaker: Option<Speaker>,
}

/// Takes from the plan the pools' addresses that the Service merely names in `externalIPs`, and
/// returns what it is to be told.
pub fn refuse_unassigned(pools: &Pools, service: &Service, plan: &mut Plan) -> BTreeSet<String> {
    let assigned = service
        .spec
        .as_ref()
        .map(|spec| planner::balancer_ips(service, spec))
        .unwrap_or_default();
    let is_unassigned =
        |address: IpAddr| pools.contains(None, address) && !assigned.contains(&address);
    let refused = plan.routes.extract_if(.., |frontend, _| {
        plan.chosen.contains(frontend) && is_unassigned(frontend.address)
    });
    refused
        .map(|(frontend, _)| {
            format!("{frontend} is not served: the address is in a pool; use loadBalancerIP")
        })
        .collect()
}

/// For a plan that the guard has filtered.
fn wanted(pools: &Pools, plan: &Plan) -> Wanted {
    let routes = plan
        .routes
        .iter()
        .filter(|(frontend, _)| plan.chosen.contains(frontend));
    let pooled = routes.filter(|(frontend, _)| pools.contains(None, frontend.address));
    // There is a health check if the externalTrafficPolicy is Local.
    let fitness = |address: IpAddr, outside: &Option<Target>| match (&plan.health_check, outside) {
        (Some(_), Some(Target::Drop)) => Fitness::Unfit,
        (Some(check), _) if check.endpoints_at(address) == 0 => Fitness::Reluctant,
        _ => Fitness::Fit,
    };
    lowest(
        pooled
            .map(|(frontend, route)| (frontend.address, fitness(frontend.address, &route.outside))),
    )
}

fn lowest(all: impl Iterator<Item = (IpAddr, Fitness)>) -> Wanted {
    let mut lowest = Wanted::new();
    for (address, fitness) in all {
        lowest
            .entry(address)
            .and_modify(|known| *known = fitness.min(*known))
            .or_insert(fitness);
    }
    lowest
}

impl VirtualIps {
    pub fn set_service(&mut self, key: &ObjectKey, pools: &Pools, plan: &Plan) {
        let wanted = Some(wanted(pools, plan)).filter(|wanted| !wanted.is_empty());
        if self.services.get(key) == wanted.as_ref() {
            return;
        }
        self.has_changed = true;
        match wanted {
            Some(wanted) => self.services.insert(key.clone(), wanted),
            None => self.services.remove(key),
        };
    }

    /// A cordoned node hands its addresses over, so that they have moved before it is drained.
    pub fn set_node(&mut self, node: Option<&Node>) {
        let fitness = node.map(|node| {
            if node
                .metadata
                .labels
                .as_ref()
                .is_some_and(|labels| labels.contains_key(EXCLUDED_LABEL))
            {
                Fitness::Unfit
            } else if node
                .spec
                .as_ref()
                .is_some_and(|spec| spec.unschedulable == Some(true))
            {
                Fitness::Reluctant
            } else {
                Fitness::Fit
            }
        });
        self.has_changed |= std::mem::replace(&mut self.node, fitness) != fitness;
    }

    /// Stands for the addresses. Call it when the kernel translates them. Claims are signed with
    /// the kubeconfig's identity.
    pub fn announce(&mut self, kubeconfig: &Path) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        let node = self.node.unwrap_or(Fitness::Unfit);
        let mut wanted = lowest(
            self.services
                .values()
                .flatten()
                .map(|(address, own)| (*address, node.min(*own))),
        );
        if let Some(first_too_many) = wanted.keys().nth(MAX_ADDRESSES).copied() {
            let left_out = wanted.split_off(&first_too_many).len();
            tracing::error!(
                left_out,
                "Services have more than {MAX_ADDRESSES} virtual IPs; the highest are not announced"
            );
        }
        if self.speaker.is_none() && !wanted.is_empty() {
            let kubeconfig = kubeconfig.to_owned();
            let started = Speaker::start_signed(move || {
                let Kubeconfig {
                    ca,
                    certificate,
                    key,
                    ..
                } = Kubeconfig::read(&kubeconfig).ok()?;
                Some(TlsMaterial {
                    ca: ca?,
                    certificate: certificate?,
                    key: key?,
                })
            });
            self.speaker = started
                .inspect_err(|error| tracing::error!(%error, "cannot hold virtual IPs"))
                .ok();
        }
        if let Some(speaker) = &self.speaker {
            speaker.want(wanted);
        }
    }

    pub async fn hand_over(&mut self) {
        if let Some(speaker) = self.speaker.take() {
            speaker.hand_over().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::endpoints::Locality;

    #[test]
    fn a_node_stands_for_an_assigned_address_as_well_as_its_endpoints_allow() {
        let pools = Pools::parse([(&"lan".to_owned(), &"192.0.2.0/28".to_owned())]).expect("valid");
        let here = planner::Node {
            locality: Locality {
                node: "here".to_owned(),
                ..Locality::default()
            },
            ..Default::default()
        };
        for (policy, node, terminating, expected) in [
            ("Cluster", "there", false, Fitness::Fit),
            ("Local", "here", false, Fitness::Fit),
            ("Local", "here", true, Fitness::Reluctant),
            ("Local", "there", false, Fitness::Unfit),
        ] {
            let service = json!({
                "spec": { "type": "LoadBalancer", "clusterIP": "10.96.7.7", "ports": [{ "port": 80 }],
                    "externalIPs": ["192.0.2.2"], "externalTrafficPolicy": policy, "healthCheckNodePort": 30000 },
                "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }, { "ip": "192.0.2.254" }] } } });
            let service = serde_json::from_value(service).expect("a Service");
            let conditions =
                json!({ "ready": !terminating, "serving": true, "terminating": terminating });
            let slice = json!({ "addressType": "IPv4", "ports": [{ "port": 80 }],
                "endpoints": [{ "addresses": ["10.244.0.2"], "nodeName": node, "conditions": conditions }] });
            let mut plan = planner::plan(
                &service,
                &[&serde_json::from_value(slice).expect("a slice")],
                &here,
            );
            assert_eq!(refuse_unassigned(&pools, &service, &mut plan).len(), 1);
            assert_eq!(
                wanted(&pools, &plan),
                [([192, 0, 2, 1].into(), expected)].into(),
                "{policy} {node}"
            );
        }
    }
}
