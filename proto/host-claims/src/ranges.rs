//! The ranges of cluster IPs. The proxy drops packets to their unused addresses, and serves no
//! external IP in them. The tunnel closes them to a node's neighbors.

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::ServiceCIDR;

/// Returns the networks in which Services may have addresses. One that the controller has not
/// accepted may contain the nodes' own.
pub fn in_use(range: &ServiceCIDR) -> impl Iterator<Item = IpNet> {
    let mut conditions = range
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let accepted = conditions
        .find(|it| it.type_ == "Ready" && (it.status == "True" || it.reason == "Terminating"));
    let count = match accepted.map(|condition| condition.observed_generation) {
        _ if range.metadata.name.as_deref() == Some("kubernetes") => 2,
        None => 0,
        // A second family may have been added since.
        Some(checked @ Some(_)) if checked != range.metadata.generation => 1,
        Some(_) => 2,
    };
    range
        .spec
        .iter()
        .flat_map(|spec| spec.cidrs.iter().flatten())
        .take(count)
        .filter_map(|text| text.parse().ok())
}
