//! What the encrypted network needs of a machine, and the removal of what a tunnel process has left
//! in the kernel. The process itself removes nothing, so that its end exposes no traffic.

use keelson_mesh::{DEVICE, ROUTING_ID};
use keelson_nftables::{Batch, Table};
use keelson_terminal::{Error, Result};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::rule::RuleAttribute;
use rtnetlink::LinkWireguard;

use super::network::{connect, remove_link, within};
use super::routes;
use crate::cluster::{Cluster, Layout, Network, namespace_file};
use crate::files;

/// The name of the link by which the kernel's support is tried.
const TRIAL_LINK: &str = "keelson-wg-try";
const OWN_CNI_CONFIGURATION: &str = "10-keelson.conflist";

/// Fails if the machine could not encrypt the traffic of its pods.
pub async fn check_support(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let configurations =
        files::names(&layout.node_state(&cluster.machine_name()).join("cni/net.d"));
    let is_configuration = |name: &&String| {
        [".conf", ".conflist", ".json"]
            .iter()
            .any(|ending| name.ends_with(ending))
    };
    if let Some(first) = configurations
        .iter()
        .filter(is_configuration)
        .min()
        .filter(|it| *it != OWN_CNI_CONFIGURATION)
    {
        return Err(Error::new(format!("the CNI configuration {first} is in force, whose pods the tunnel may cut off"))
            .hint("if it only adds to the built-in network, as Multus does: keelson up --encrypt-network; else --no-encrypt-network"));
    }
    check_kernel().await
}

/// Fails unless the kernel has WireGuard or TUN devices.
pub async fn check_kernel() -> Result<()> {
    if std::fs::File::open("/dev/net/tun").is_ok() {
        return Ok(());
    }
    let links = connect()?;
    remove_link(&links, TRIAL_LINK).await?;
    if links
        .link()
        .add(LinkWireguard::new(TRIAL_LINK).build())
        .execute()
        .await
        .is_err()
    {
        return Err(Error::new("the kernel has neither WireGuard nor /dev/net/tun").hint(
            "load the module wireguard or tun; or do without encryption, on a server: keelson up --no-encrypt-network",
        ));
    }
    remove_link(&links, TRIAL_LINK).await
}

/// No tunnel process may run. A machine that has never had encryption is left alone.
pub async fn remove(layout: &Layout, cluster: &Cluster) -> Result<()> {
    for node in cluster
        .node_names()
        .iter()
        .filter(|_| cluster.networking.encryption.is_some())
    {
        // This is first, because the agent starts pods as long as the tunnel's report is there.
        files::remove(&keelson_mesh::directory(&layout.node_runtime(node)))?;
        let (namespace, pods) = (
            cluster.namespace(node),
            Vec::from_iter(cluster.ranges.pods.iter()),
        );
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
        let family = if range.addr().is_ipv4() {
            AddressFamily::Inet
        } else {
            AddressFamily::Inet6
        };
        let mut rules =
            keelson_netlink::dump(|| links.rule().dump().match_family(family).execute())
                .await
                .map_err(failed)?;
        rules.retain(|rule| {
            rule.header.table == ROUTING_ID
                && rule
                    .attributes
                    .contains(&RuleAttribute::Priority(ROUTING_ID.into()))
        });
        for rule in rules {
            links.rule().del(rule).execute().await.map_err(failed)?;
        }
        batch.clear_table(&Table::new(
            keelson_nftables::IpVersion::of(range.addr()).family(),
            DEVICE,
        ));
    }
    batch
        .commit()
        .map_err(|error| Error::tried("remove the tunnel's filter", error))
}
