//! LoadBalancer Services without an address, or with one from the pools that no node can hold.

use std::net::IpAddr;

use keelson_objects::virtual_ips::{EXCLUDED_LABEL, POOLS_NAME, POOLS_NAMESPACE};
use keelson_questions::findings::Finding as Found;

use super::ADDRESS;
use crate::why::prelude::*;

pub fn check(inquiry: &Inquiry, service: &Service) -> Option<Problem> {
    if !service.status.load_balancer.ingress.is_empty() {
        return inquiry
            .is_asked()
            .then(|| without_holder(inquiry, service))?;
    }
    let events = inquiry.events(service);
    let left = events
        .iter()
        .find(|event| event.reason == "LeftToOtherLoadBalancer")
        .map(|event| event.message.clone());
    let warning = events.into_iter().find(|event| event.r#type == "Warning");
    let cause = match warning {
        Some(warning) if left.is_some() && warning.source.component != "service-controller" => {
            LeftToOther(warning.message)
        }
        Some(warning) if warning.reason != "UnAvailableLoadBalancer" => NoAddress(warning.message),
        _ if warning.is_none() && inquiry.age(service.created) < ADDRESS => return None,
        _ if let Some(message) = left => LeftToOther(message),
        _ if is_ours(service) && candidates(inquiry).is_some_and(|nodes| nodes.is_empty()) => {
            AllNodesExcluded
        }
        Some(_) => NoNodeAvailable,
        None => NoAddress(String::new()),
    };
    Some(cause.of(service))
}

fn is_ours(service: &Service) -> bool {
    non_empty(&service.spec.load_balancer_class)
        .is_none_or(|class| class.starts_with("keelson.dev/"))
}

/// Returns the Ready nodes that may take in the traffic, or `None` if the caller sees no Ready
/// node.
fn candidates(inquiry: &Inquiry) -> Option<Vec<Node>> {
    let mut ready = Node::each(inquiry.entries_if_allowed(NODES, ""))
        .filter(Node::is_ready)
        .peekable();
    ready.peek()?;
    Some(
        ready
            .filter(|node| !node.labels.contains_key(EXCLUDED_LABEL))
            .collect(),
    )
}

/// It reports an address only if the agent of every node that might hold it has said that it
/// cannot.
fn without_holder(inquiry: &Inquiry, service: &Service) -> Option<Problem> {
    let pools = inquiry
        .lookup::<Config>(CONFIG_MAPS, POOLS_NAMESPACE, POOLS_NAME)
        .found()?;
    let nodes = service
        .spec
        .load_balancer_class
        .is_empty()
        .then(|| candidates(inquiry))??;
    if nodes.is_empty() {
        return Some(AllNodesExcluded.of(service));
    }
    let is_off_link = |node: &Node, address: IpAddr| {
        inquiry
            .sources
            .findings(&node.name)
            .is_some_and(|all| all.contains(&Found::AddressOffLink { address }))
    };
    let mut addresses = service
        .status
        .load_balancer
        .ingress
        .iter()
        .filter_map(|it| it.ip.parse().ok());
    let address = addresses.find(|address| nodes.iter().all(|node| is_off_link(node, *address)))?;
    Some(
        AddressOffLink(address)
            .of(service)
            .involving(pools.to_ref()),
    )
}
