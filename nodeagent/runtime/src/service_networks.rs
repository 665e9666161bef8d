//! Network namespaces with an address of the pod network, for what the node itself serves there.
//! They belong to no sandbox, and stay until their owner removes them. Their addresses stay
//! reserved after a reboot too.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use nodeagent_host::network;

use super::{Error, Runtime};

/// How their IDs begin. That of a sandbox has only hexadecimal digits.
const PREFIX: &str = "service-";

impl Runtime {
    /// Returns the ID of a new one, and its address in the node's primary family.
    pub async fn add_service_network(&self) -> Result<(String, IpAddr), Error> {
        let id = format!("{PREFIX}{}", nodeagent_containerd::random_id(8));
        let netns = &self.inner.namespaces.create(&id).await?;
        // Plugins that are chained behind ours leave alone what has no pod's name.
        let port_mappings = serde_json::json!([]);
        let pod = network::Pod {
            sandbox_id: &id,
            netns,
            namespace: "",
            name: "",
            uid: "",
            port_mappings,
        };
        match self.inner.network.add(&pod, None).await {
            Ok(ips) => Ok((id, self.primary_first(ips)[0])),
            Err(error) => self
                .inner
                .namespaces
                .remove(&id)
                .and(Err(error))
                .map_err(Error::Network),
        }
    }

    pub fn service_namespace(&self, id: &str) -> PathBuf {
        self.inner.namespaces.path(id)
    }

    pub fn service_networks(&self) -> Result<BTreeSet<String>, Error> {
        let all = self
            .inner
            .network
            .ids()?
            .into_iter()
            .chain(self.inner.namespaces.names()?);
        Ok(all.filter(|id| id.starts_with(PREFIX)).collect())
    }

    pub async fn remove_service_network(&self, id: &str) -> Result<(), Error> {
        self.inner.network.del(id).await?;
        Ok(self.inner.namespaces.remove(id)?)
    }

    /// Returns the subnets from which the node's pods get their addresses.
    pub fn pod_subnets(&self) -> Vec<ipnet::IpNet> {
        self.inner.pod_cidrs.lock().clone()
    }
}
