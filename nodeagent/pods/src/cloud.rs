//! What a rented machine says about itself, and what it leaves to the cloud's controller manager.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeAddress, NodeStatus, Taint};
use keelson_objects::cloud::{PROVIDED_IPS, UNINITIALIZED_TAINT};

#[derive(Clone, Debug, Default, clap::Args)]
pub struct Cloud {
    /// With `external`, a new node waits under a taint until a cloud's controller manager has
    /// initialized it, and leaves its addresses to that.
    #[arg(long, value_name = "external", value_parser = provider)]
    cloud_provider: Option<String>,
    /// ID by which the cloud knows this machine, such as hcloud://1234. A node keeps the first that
    /// it gets.
    #[arg(long, value_name = "ID")]
    provider_id: Option<String>,
    /// Public IP addresses of the node, which Ingresses and LoadBalancer Services then show. They
    /// need not be on an interface.
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = external_ip)]
    node_external_ip: Vec<IpAddr>,
    /// Public IP address for its family if --node-external-ip names none. The supervisor sets it.
    #[arg(long, value_name = "IP", hide = true)]
    default_external_ip: Option<IpAddr>,
}

fn provider(text: &str) -> Result<String, &'static str> {
    match text {
        "" | "external" => Ok(text.to_owned()),
        _ => Err("no cloud is built in: use `external`, and run the cloud's controller manager"),
    }
}

fn external_ip(text: &str) -> Result<IpAddr, &'static str> {
    let ip = text.trim().parse().ok().map(|ip: IpAddr| ip.to_canonical());
    ip.filter(|ip| !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast())
        .ok_or("expected an IP address at which clients reach this machine")
}

impl Cloud {
    pub fn is_external(&self) -> bool {
        self.cloud_provider.as_deref() == Some("external")
    }

    pub fn provider_id(&self) -> Option<&str> {
        self.provider_id.as_deref().filter(|id| !id.is_empty())
    }

    /// Completes the object with which a node with these addresses registers.
    pub fn prepare(&self, node: &mut Node, ips: &[IpAddr]) {
        let spec = node.spec.get_or_insert_default();
        spec.provider_id = self.provider_id().map(str::to_owned);
        if !self.is_external() {
            return;
        }
        let taints = spec.taints.get_or_insert_default();
        if taints.iter().all(|taint| taint.key != UNINITIALIZED_TAINT) {
            let (key, value, effect) = (
                UNINITIALIZED_TAINT.into(),
                Some("true".into()),
                "NoSchedule".into(),
            );
            taints.push(Taint {
                key,
                value,
                effect,
                time_added: None,
            });
        }
        let ips = Vec::from_iter(ips.iter().map(IpAddr::to_string)).join(",");
        node.metadata
            .annotations
            .get_or_insert_default()
            .insert(PROVIDED_IPS.to_owned(), ips);
    }

    /// Adds the external addresses to the status that is to be reported. With a cloud, the agent
    /// gives only a node's first addresses, so that the controller manager can run on it.
    pub fn set_addresses(&self, known: &NodeStatus, wanted: &mut NodeStatus) {
        if self.is_external() && known.addresses.as_ref().is_some_and(|all| !all.is_empty()) {
            wanted.addresses = None;
            return;
        }
        let addresses = wanted.addresses.get_or_insert_default();
        let is_given = |default: &IpAddr| {
            self.node_external_ip
                .iter()
                .any(|ip| ip.is_ipv6() == default.is_ipv6())
        };
        for ip in self
            .node_external_ip
            .iter()
            .chain(self.default_external_ip.iter().filter(|ip| !is_given(ip)))
        {
            let address = NodeAddress {
                type_: "ExternalIP".to_owned(),
                address: ip.to_string(),
            };
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_external_address_yields_to_a_given_one_of_its_family() {
        for (given, shown) in [
            ("192.0.2.2", "192.0.2.2"),
            ("2001:db8::2", "2001:db8::2 192.0.2.1"),
        ] {
            let (node_external_ip, default_external_ip) =
                (Vec::from_iter(given.parse()), Some([192, 0, 2, 1].into()));
            let (cloud, mut status) = (
                Cloud {
                    node_external_ip,
                    default_external_ip,
                    ..Cloud::default()
                },
                NodeStatus::default(),
            );
            cloud.set_addresses(&NodeStatus::default(), &mut status);
            assert_eq!(
                Vec::from_iter(status.addresses.into_iter().flatten().map(|it| it.address))
                    .join(" "),
                shown
            );
        }
    }
}
