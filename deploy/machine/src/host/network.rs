//! The network of nodes in namespaces: a bridge on the machine, a veth pair into each node's
//! namespace, and a way out.
//!
//! Every step checks before it acts, so it can be run again at any time.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use keelson_formats::family::Family;
use keelson_terminal::{Error, Result};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::LinkAttribute;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::{Handle, LinkBridge, LinkUnspec, LinkVeth, RouteMessageBuilder};

use super::{firewall, forwarding, routes};
use crate::cluster::{Cluster, NAMESPACES, Network, Part, PerFamily, namespace_file};
use crate::files;

/// Makes what is missing.
pub async fn ensure(cluster: &Cluster) -> Result<()> {
    if cluster.is_witness {
        return Ok(());
    }
    if cluster.is_trial {
        ensure_namespace(&cluster.trial_namespace())?;
        let loopback_alone = async || {
            let links = connect()?;
            set_up(&links, link(&links, "lo").await?.unwrap_or(1), "lo").await
        };
        return within(&cluster.trial_namespace(), loopback_alone).await;
    }
    cluster
        .bridge_families()
        .iter()
        .try_for_each(forwarding::enable)?;
    // It has the address that another plugin will give to its own bridge.
    let left_over = (!cluster.networking.has(Part::Cni)).then(|| cluster.pod_bridge());
    if cluster.network == Network::Host {
        if let Some(bridge) = left_over {
            remove_link(&connect()?, bridge).await?;
        }
        ensure_overlay_addresses(cluster).await?;
        return firewall::ensure(cluster);
    }
    let links = connect()?;
    let bridge = ensure_bridge(&links, cluster).await?;
    for (index, node) in cluster.node_names().iter().enumerate() {
        let namespace = cluster.namespace(node);
        ensure_namespace(&namespace)?;
        ensure_node_link(&links, cluster, index, bridge, &namespace).await?;
        let addresses = cluster
            .bridge_families()
            .map(|family| cluster.node_address(family, index));
        let gateways = cluster
            .bridge_families()
            .map(|family| cluster.gateway(family).addr());
        within(&namespace, move || configure_node(addresses, gateways)).await?;
        if let Some(bridge) = left_over {
            within(&namespace, move || async move {
                remove_link(&connect()?, bridge).await
            })
            .await?;
        }
    }
    firewall::ensure(cluster)
}

fn overlay_addresses(cluster: &Cluster) -> impl Iterator<Item = IpAddr> {
    cluster
        .address
        .into_iter()
        .chain(cluster.second_address)
        .filter(|_| cluster.is_behind_nat())
}

/// Gives a machine behind NAT its addresses in the cluster. They are on the loopback interface,
/// which is there before any process.
pub async fn ensure_overlay_addresses(cluster: &Cluster) -> Result<()> {
    for address in overlay_addresses(cluster) {
        let links = connect()?;
        ensure_address(
            &links,
            link(&links, "lo").await?.unwrap_or(1),
            address.into(),
        )
        .await?;
    }
    Ok(())
}

/// Removes every link, route, namespace and table of the cluster's.
pub async fn remove(cluster: &Cluster) -> Result<()> {
    if cluster.is_witness {
        return Ok(());
    }
    for node in cluster.node_names() {
        let file = namespace_file(&cluster.namespace(&node));
        if file.exists() {
            remove_namespace(&file)?;
        }
    }
    let links = connect()?;
    // The kernel takes a namespace's links down some time after the namespace; a cluster made in
    // between must not find them.
    let mut names: Vec<_> = (0..usize::from(cluster.nodes))
        .map(|index| host_end(cluster, index))
        .collect();
    names.push(cluster.bridge());
    if cluster.network == Network::Host {
        // No namespace takes the bridge of the pods along, nor the address at which they asked for
        // names.
        names.extend([cluster.pod_bridge(), keelson_mesh::VXLAN_DEVICE].map(str::to_owned));
        remove_address(&links, "lo", cluster.dns_address()).await?;
        remove_gateway_address(cluster).await?;
        for address in overlay_addresses(cluster) {
            remove_address(&links, "lo", address).await?;
        }
        routes::remove(&links, routes::OF_AGENTS).await?;
        let mut flags = cluster.extra_flags.get("nodeproxy").into_iter().flatten();
        if flags.any(|flag| flag.starts_with("--nodeport-addresses")) {
            super::forwarding::stop_routing_loopback()?;
        }
    }
    for name in names {
        remove_link(&links, &name).await?;
    }
    firewall::remove(cluster)
}

/// Removes those of these links that the machine has.
pub async fn remove_links(names: &[&str]) -> Result<()> {
    let links = connect()?;
    for name in names {
        remove_link(&links, name).await?;
    }
    Ok(())
}

pub(super) async fn remove_link(links: &Handle, name: &str) -> Result<()> {
    keelson_netlink::remove_link(links, name)
        .await
        .map_err(|error| Error::tried(format!("delete link {name}"), error))
}

pub(super) fn remove_namespace(file: &Path) -> Result<()> {
    let remove = || {
        // A namespace that is only a file (its mount went with a reboot) needs no unmount.
        while umount2(file, MntFlags::MNT_DETACH).is_ok() {}
        files::remove(file)
    };
    // The first `ip netns add` mounts the directory over itself. Our mount lies hidden below it,
    // and keeps the file busy. In a private copy of all mounts it can be uncovered, and the file
    // takes its mounts along everywhere when it goes.
    let uncover = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(
            None::<&str>,
            "/",
            None::<&str>,
            MsFlags::MS_REC | MsFlags::MS_PRIVATE,
            None::<&str>,
        )?;
        while remove().is_err() {
            umount2(NAMESPACES, MntFlags::MNT_DETACH)?;
        }
        nix::Result::Ok(())
    };
    remove().or_else(|busy| {
        std::thread::scope(|scope| {
            scope
                .spawn(uncover)
                .join()
                .expect("the thread does not panic")
        })
        .map_err(|_| busy)
    })
}

pub(super) fn connect() -> Result<Handle> {
    let (connection, handle, _) = rtnetlink::new_connection()
        .map_err(|error| Error::tried("open a netlink socket", error))?;
    keelson_process::spawn(connection);
    Ok(handle)
}

/// A link's index by its name.
async fn link(links: &Handle, name: &str) -> Result<Option<u32>> {
    let found = keelson_netlink::find_link(links, name).await;
    Ok(found
        .map_err(|error| Error::tried(format!("look up link {name}"), error))?
        .map(|link| link.header.index))
}

async fn ensure_bridge(links: &Handle, cluster: &Cluster) -> Result<u32> {
    let name = cluster.bridge();
    if link(links, &name).await?.is_none() {
        // A fixed address: else the bridge takes that of a port, and changes it when ports come and
        // go.
        let message = LinkBridge::new(&name)
            .address(vec![0x02, 0x6b, 0x65, 0x65, 0x6c, cluster.slot])
            .up()
            .build();
        let added = links.link().add(message).execute().await;
        added.map_err(|error| Error::tried(format!("make bridge {name}"), error))?;
    }
    let index = link(links, &name)
        .await?
        .ok_or_else(|| Error::new(format!("bridge {name} vanished")))?;
    for family in cluster.bridge_families().iter() {
        prepare_link(&name, family)?;
        ensure_address(links, index, cluster.gateway(family)).await?;
    }
    set_up(links, index, &name).await?;
    Ok(index)
}

async fn set_up(links: &Handle, index: u32, name: &str) -> Result<()> {
    let up = LinkUnspec::new_with_ifindex(index).up().build();
    links
        .link()
        .set(up)
        .execute()
        .await
        .map_err(|error| Error::tried(format!("set {name} up"), error))
}

/// Until duplicate address detection has passed its link-local address, a link finds no neighbours
/// for what it forwards.
fn prepare_link(name: &str, family: Family) -> Result<()> {
    let mut settings = ["accept_dad", "accept_ra", "disable_ipv6"]
        .into_iter()
        .filter(|_| family == Family::V6);
    settings.try_for_each(|setting| write_sysctl(&format!("net/ipv6/conf/{name}/{setting}"), "0"))
}

async fn addresses(links: &Handle, index: u32) -> Result<Vec<AddressMessage>> {
    keelson_netlink::addresses(links, index)
        .await
        .map_err(|error| Error::tried("list addresses", error))
}

async fn ensure_address(links: &Handle, index: u32, network: IpNet) -> Result<()> {
    let address = network.addr();
    if addresses(links, index)
        .await?
        .iter()
        .any(|it| it.attributes.contains(&AddressAttribute::Address(address)))
    {
        return Ok(());
    }
    let mut request = links.address().add_ip(index, address, network.prefix_len());
    if address.is_ipv6() {
        request.message_mut().header.flags = AddressHeaderFlags::NoDad;
    }
    request
        .execute()
        .await
        .map_err(|error| Error::tried(format!("give {address} to a link"), error))
}

/// Takes from the loopback interface the address from which the gateway reaches pods.
async fn remove_gateway_address(cluster: &Cluster) -> Result<()> {
    if cluster.network != Network::Host {
        return Ok(());
    }
    let links = connect()?;
    let Some(index) = link(&links, "lo").await? else {
        return Ok(());
    };
    for attribute in addresses(&links, index)
        .await?
        .iter()
        .flat_map(|it| &it.attributes)
    {
        if let AddressAttribute::Address(address) = attribute
            && cluster
                .ranges
                .pods
                .iter()
                .any(|range| range.contains(address))
        {
            remove_address(&links, "lo", *address).await?;
        }
    }
    Ok(())
}

async fn remove_address(links: &Handle, name: &str, address: IpAddr) -> Result<()> {
    let Some(index) = link(links, name).await? else {
        return Ok(());
    };
    for message in addresses(links, index).await? {
        if message
            .attributes
            .contains(&AddressAttribute::Address(address))
        {
            let removed = links.address().del(message).execute().await;
            return removed
                .map_err(|error| Error::tried(format!("take {address} from {name}"), error));
        }
    }
    Ok(())
}

/// Names are at most 15 bytes: `kl3-n12`.
fn host_end(cluster: &Cluster, index: usize) -> String {
    format!("kl{}-n{}", cluster.slot, index + 1)
}

async fn ensure_node_link(
    links: &Handle,
    cluster: &Cluster,
    index: usize,
    bridge: u32,
    namespace: &str,
) -> Result<()> {
    let name = host_end(cluster, index);
    if link(links, &name).await?.is_some() {
        return Ok(());
    }
    let failed = |error: rtnetlink::Error| Error::tried(format!("make link {name}"), error);
    let inner = format!("{name}i");
    let pair = LinkVeth::new(&name, &inner).build();
    links.link().add(pair).execute().await.map_err(failed)?;
    let outer_index = link(links, &name)
        .await?
        .ok_or_else(|| Error::new(format!("link {name} vanished")))?;
    let inner_index = link(links, &inner)
        .await?
        .ok_or_else(|| Error::new(format!("link {inner} vanished")))?;
    let up = LinkUnspec::new_with_ifindex(outer_index)
        .controller(bridge)
        .up()
        .build();
    links.link().set(up).execute().await.map_err(failed)?;
    let path = namespace_file(namespace);
    let file = std::fs::File::open(&path).map_err(|error| Error::file("open", &path, error))?;
    let mut moved = LinkUnspec::new_with_ifindex(inner_index).build();
    moved
        .attributes
        .push(LinkAttribute::NetNsFd(std::os::fd::AsRawFd::as_raw_fd(
            &file,
        )));
    moved
        .attributes
        .push(LinkAttribute::IfName("eth0".to_owned()));
    links.link().set(moved).execute().await.map_err(failed)
}

/// Runs inside the node's namespace: loopback, address, way out.
async fn configure_node(addresses: PerFamily<IpNet>, gateways: PerFamily<IpAddr>) -> Result<()> {
    let links = connect()?;
    let index = async |name: &str| {
        link(&links, name)
            .await?
            .ok_or_else(|| Error::new(format!("a node's namespace has no {name}")))
    };
    let (loopback, uplink) = (index("lo").await?, index("eth0").await?);
    addresses
        .families()
        .iter()
        .try_for_each(|family| prepare_link("eth0", family))?;
    set_up(&links, loopback, "lo").await?;
    set_up(&links, uplink, "eth0").await?;
    for (address, gateway) in addresses.iter().zip(gateways.iter()) {
        ensure_address(&links, uplink, address).await?;
        let route = RouteMessageBuilder::<IpAddr>::new_static()
            .gateway(gateway)
            .build();
        let added = links.route().replace(route).execute().await;
        added.map_err(|error| Error::tried("set the default route", error))?;
    }
    addresses.families().iter().try_for_each(forwarding::enable)
}

/// Makes a named network namespace, as `ip netns add` does.
fn ensure_namespace(name: &str) -> Result<()> {
    let file = namespace_file(name);
    if file.exists() && is_namespace(&file) {
        return Ok(());
    }
    files::directory(Path::new(NAMESPACES), 0o755)?;
    keelson_files::overwrite(&file, "").map_err(|error| Error::file("create", &file, error))?;
    // A thread of its own, since the namespace of a thread changes.
    let target = file.clone();
    let made = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        mount(
            Some("/proc/thread-self/ns/net"),
            &target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )
    })
    .join()
    .expect("the thread does not panic");
    made.map_err(|error| {
        Error::tried(format!("make the network namespace {name}"), error)
            .hint("a node in a namespace needs root and CAP_SYS_ADMIN")
    })
}

fn is_namespace(file: &Path) -> bool {
    const NSFS_MAGIC: i64 = 0x6e73_6673;
    nix::sys::statfs::statfs(file).is_ok_and(|found| found.filesystem_type().0 == NSFS_MAGIC)
}

/// Runs a future on a thread of its own inside a namespace.
pub(super) async fn within<Work, Made>(namespace: &str, work: Made) -> Result<()>
where
    Made: FnOnce() -> Work + Send + 'static,
    Work: Future<Output = Result<()>>,
{
    let path = namespace_file(namespace);
    let enter_and_run = move || {
        let file = std::fs::File::open(&path).map_err(|error| Error::file("open", &path, error))?;
        setns(file, CloneFlags::CLONE_NEWNET)
            .map_err(|error| Error::tried("enter a network namespace", error))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime
            .map_err(|error| Error::tried("start a runtime", error))?
            .block_on(work())
    };
    let thread = keelson_process::spawn_blocking(|| {
        std::thread::spawn(enter_and_run)
            .join()
            .expect("the thread does not panic")
    });
    thread.await.expect("the task is not cancelled")
}

fn write_sysctl(name: &str, value: &str) -> Result<()> {
    let path = Path::new("/proc/sys").join(name);
    keelson_files::overwrite(&path, value).map_err(|error| Error::file("write", &path, error))
}
