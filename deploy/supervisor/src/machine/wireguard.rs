//! Removes what a tunnel process has left in the kernel. The process itself never does, so that its end exposes no traffic.

use keelson_cli::{Error, Result};
use keelson_mesh::{DEVICE, ROUTING_ID};
use keelson_nftables::{Batch, Table};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::rule::RuleAttribute;

use super::network::{connect, remove_link, within};
use super::routes;
use crate::cluster::{Cluster, Layout, Network, namespace_file};
use crate::files;

/// No tunnel process may run. A machine that has never had encryption is left alone.
pub async fn remove(layout: &Layout, cluster: &Cluster) -> Result<()> {
    for node in cluster.node_names().iter().filter(|_| cluster.networking.encryption.is_some()) {
        // This is first, because the agent starts pods as long as the tunnel's report is there.
        files::remove(&keelson_mesh::directory(&layout.node_runtime(node)))?;
        let (namespace, pods) = (cluster.namespace(node), Vec::from_iter(cluster.ranges.pods.iter()));
        match cluster.network {
            Network::Host => remove_here(pods).await?,
            Network::Namespaces if namespace_file(&namespace).exists() => {
                within(&namespace, || remove_here(pods)).await?
            }
            Network::Namespaces => {}
        }
    }
    Ok(())
}

async fn remove_here(pods: Vec<ipnet::IpNet>) -> Result<()> {
    let (links, mut batch) = (connect()?, Batch::default());
    remove_link(&links, DEVICE).await?;
    routes::remove(&links, routes::OF_WIREGUARD).await?;
    for range in pods {
        let failed = |error| Error::tried("remove the tunnel's routing rule", error);
        let family = if range.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let mut rules =
            keelson_netlink::dump(|| links.rule().dump().match_family(family).execute()).await.map_err(failed)?;
        rules.retain(|rule| {
            rule.header.table == ROUTING_ID && rule.attributes.contains(&RuleAttribute::Priority(ROUTING_ID.into()))
        });
        for rule in rules {
            links.rule().del(rule).execute().await.map_err(failed)?;
        }
        batch.clear_table(&Table::new(keelson_nftables::IpVersion::of(range.addr()).family(), DEVICE));
    }
    batch.commit().map_err(|error| Error::tried("remove the tunnel's filter", error))
}
