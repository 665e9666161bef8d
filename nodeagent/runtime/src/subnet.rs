//! Sandboxes whose addresses lead elsewhere: a node that was registered anew, say, has another
//! subnet than before.

use std::net::IpAddr;

use ipnet::IpNet;
use nodeagent_host::network::has_foreign_configuration;

use super::{Event, Runtime};

impl Runtime {
    /// For plugins that declare the capability `ipRanges`.
    pub fn set_pod_cidrs(&self, subnets: &[IpNet]) {
        subnets.clone_into(&mut self.inner.pod_cidrs.lock());
    }

    pub fn pod_cidrs(&self) -> Vec<IpNet> {
        self.inner.pod_cidrs.lock().clone()
    }

    pub fn prune_network_tables(&self, subnets: &[IpNet]) -> Result<(), keelson_process::BoxError> {
        self.inner.network.prune_tables(subnets)
    }

    pub(super) fn primary_first(&self, mut ips: Vec<IpAddr>) -> Vec<IpAddr> {
        ips.sort_by_key(|ip| ip.is_ipv6() != self.inner.prefers_ipv6);
        ips
    }

    /// Traffic for `subnets`, and for no other, comes to this node. Sandboxes with an address
    /// outside are no longer ready: to their pods it is as if they had died. There is a subnet of
    /// each family. A sandbox from before the second one stays as it is.
    pub fn keep_pods_in(&self, subnets: &[IpNet]) {
        // Said before the sandboxes are checked: one that is being made checks after it is ready.
        let before = std::mem::replace(&mut *self.inner.pod_subnets.lock(), subnets.to_vec());
        if before != subnets {
            self.retire_misplaced();
        }
    }

    pub(super) fn retire_misplaced(&self) {
        let subnets = self.inner.pod_subnets.lock().clone();
        let table = &self.inner.table;
        let misplaced = table.sandboxes_where(|sandbox| {
            sandbox.ready && subnets.iter().any(|subnet| leads_out(&sandbox.ips, subnet))
        });
        // Another network's plugins give out addresses as they like, and it may have been installed
        // a moment ago.
        if misplaced.is_empty()
            || has_foreign_configuration(&self.inner.options.cni_conf_dir).unwrap_or(false)
        {
            return;
        }
        for sandbox in misplaced {
            tracing::info!(pod = sandbox.pod.name, ips = ?sandbox.ips, ?subnets, "its address leads to another node now");
            table.change_sandbox(&sandbox.id, |sandbox| sandbox.ready = false);
            table.announce(Event::SandboxExited {
                pod_uid: sandbox.pod.uid,
                sandbox_id: sandbox.id,
            });
        }
    }
}

fn leads_out(ips: &[IpAddr], subnet: &IpNet) -> bool {
    ips.iter()
        .any(|ip| ip.is_ipv4() == subnet.addr().is_ipv4() && !subnet.contains(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_evaluated_by_the_subnet_of_its_family() {
        let subnet = "10.244.3.0/24".parse().expect("a network");
        let table: [(&[&str], bool); 4] = [
            (&["10.244.3.7", "fd00::7"], false),
            (&["10.244.1.7"], true),
            (&["fd00::7"], false),
            (&[], false),
        ];
        for (texts, out) in table {
            let ips: Vec<IpAddr> = texts
                .iter()
                .map(|ip| ip.parse().expect("an address"))
                .collect();
            assert_eq!(leads_out(&ips, &subnet), out, "{texts:?}");
        }
    }
}
