//! The two sorts of things that Services hold, and what is said about mistakes: upstream's reasons
//! and messages.

use std::net::IpAddr;

use apiserver_kinds::ip_address;
use apiserver_kinds::service::{addresses, node_ports};
use ipnet::IpNet;
use serde_json::Value;

use super::plan::{Holder, Mistake};

pub trait Things: Sync {
    /// Where the claims lie, each under its thing.
    const PREFIX: &'static str;
    /// The name of the controller that reports the events.
    const REPORTER: &'static str;

    /// Whether a Service can have it.
    fn fits(&self, thing: &str) -> bool;
    fn claim(thing: &str, holder: &Holder, now: &str) -> Value;
    /// Reason and message of the event, if there is one.
    fn words(&self, mistake: &Mistake<'_>) -> Option<(&'static str, String)>;
}

pub struct Addresses(pub Vec<IpNet>);

impl Things for Addresses {
    const PREFIX: &'static str = ip_address::PREFIX;
    const REPORTER: &'static str = "ipallocator-repair-controller";

    fn fits(&self, thing: &str) -> bool {
        thing.parse().is_ok_and(|address| {
            self.0
                .iter()
                .any(|range| addresses::belongs(*range, address))
        })
    }

    fn claim(thing: &str, holder: &Holder, now: &str) -> Value {
        ip_address::of_service(thing, &holder.namespace, &holder.name, now)
    }

    fn words(&self, mistake: &Mistake<'_>) -> Option<(&'static str, String)> {
        let family = |thing: &str| if thing.contains(':') { "IPv6" } else { "IPv4" };
        Some(match mistake {
            Mistake::Outside { thing, .. } if thing.parse::<IpAddr>().is_err() => (
                "ClusterIPNotValid",
                format!("Cluster IP {thing} is not a valid IP; please recreate Service"),
            ),
            Mistake::Outside { thing, .. } => {
                let family = family(thing);
                let location = "is not within any configured Service CIDR; please recreate service";
                (
                    "ClusterIPOutOfRange",
                    format!("Cluster IP [{family}]: {thing} {location}"),
                )
            }
            Mistake::Twice { thing, .. } => {
                let family = family(thing);
                let message = format!(
                    "Cluster IP [{family}]:{thing} was assigned to multiple services; please recreate service"
                );
                ("ClusterIPAlreadyAllocated", message)
            }
            Mistake::Unclaimed {
                thing, claim: None, ..
            } => {
                let family = family(thing);
                (
                    "ClusterIPNotAllocated",
                    format!("Cluster IP [{family}]: {thing} is not allocated; repairing"),
                )
            }
            Mistake::Unclaimed {
                holder: Holder {
                    namespace, name, ..
                },
                thing,
                claim: Some(_),
            } => {
                let (family, service) = (family(thing), format!("{namespace}/{name}"));
                let message = "has a wrong reference; repairing";
                (
                    "ClusterIPNotAllocated",
                    format!("the ClusterIP [{family}]: {thing} for Service {service} {message}"),
                )
            }
            Mistake::Leaked { claim, owner } => {
                let (reason, what) = match owner {
                    None => (
                        "IPAddressNotAllocated",
                        "appears to have leaked: cleaning up",
                    ),
                    Some(_) => (
                        "IPAddressWrongReference",
                        "has a wrong reference; cleaning up",
                    ),
                };
                (
                    reason,
                    format!(
                        "IPAddress: {} for Service {}/{} {what}",
                        claim.thing, claim.namespace, claim.name
                    ),
                )
            }
        })
    }
}

pub struct NodePorts(pub apiserver_registry::port_range::PortRange);

impl Things for NodePorts {
    const PREFIX: &'static str = node_ports::PREFIX;
    const REPORTER: &'static str = "portallocator-repair-controller";

    fn fits(&self, thing: &str) -> bool {
        thing.parse().is_ok_and(|port| self.0.contains(port))
    }

    fn claim(_thing: &str, holder: &Holder, _now: &str) -> Value {
        node_ports::claim(&holder.namespace, &holder.name)
    }

    fn words(&self, mistake: &Mistake<'_>) -> Option<(&'static str, String)> {
        match mistake {
            Mistake::Outside { thing, .. } => {
                let location = format!(
                    "is not within the port range {}; please recreate service",
                    self.0
                );
                Some(("PortOutOfRange", format!("Port {thing} {location}")))
            }
            Mistake::Twice { thing, .. } => {
                let message = format!(
                    "Port {thing} was assigned to multiple services; please recreate service"
                );
                Some(("PortAlreadyAllocated", message))
            }
            Mistake::Unclaimed { thing, .. } => Some((
                "PortNotAllocated",
                format!("Port {thing} is not allocated; repairing"),
            )),
            Mistake::Leaked { .. } => None,
        }
    }
}
