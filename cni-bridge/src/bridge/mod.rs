//! `type: bridge`: a bridge on the host, and for each container a veth pair with one end in it.

mod addressing;
mod check;
mod host;
mod ipam;

use rand::Rng;

use crate::netlink::{Failure, Link, Netlink, PortOptions, VethPair};
use crate::netns::NetworkNamespace;
use crate::protocol::{CniResult, Error, Interface, Request};
use crate::{nft, portmap};

pub use check::check;

/// Returns a function for `map_err` that turns a netlink failure into a CNI error prefixed with
/// `what`.
fn netlink_error(what: &str) -> impl Fn(Failure) -> Error {
    let what = what.to_string();
    move |failure| Error::netlink(format!("{what}: {failure}"))
}

/// Handles CNI ADD: allocates IP addresses and connects the container to the bridge. A failure is
/// rolled back, except for the bridge, which other containers may use by now.
pub fn add(request: &Request) -> Result<CniResult, Error> {
    host::check_config(&request.config.bridge)?;
    let namespace = NetworkNamespace::open(&request.netns)?;
    // This check comes first, because the rollback of a later failure would remove an interface
    // that this call did not create.
    let mut inside = namespace.run(|| Netlink::open().map_err(netlink_error("opening netlink")))?;
    if inside
        .link(&request.interface)
        .map_err(netlink_error("looking for the interface"))?
        .is_some()
    {
        return Err(Error::failed(format!(
            "container veth name provided ({}) already exists",
            request.interface
        )));
    }
    let addresses = ipam::add(request)?;
    let attached = attach(request, &namespace, inside, addresses);
    if attached.is_err() {
        // The original error is reported. A later DEL or GC releases whatever cannot be released
        // now.
        let _ = portmap::close(request);
        let _ = remove_interface(&namespace, &request.interface);
        let _ = ipam::del(request);
    }
    attached
}

/// Connects the container to the bridge with a veth pair, and sets up its addresses, routes,
/// masquerading and hostPorts. `inside` is a netlink socket in the container's namespace.
fn attach(
    request: &Request,
    namespace: &NetworkNamespace,
    mut inside: Netlink,
    addresses: CniResult,
) -> Result<CniResult, Error> {
    let config = &request.config.bridge;
    let mut host = Netlink::open().map_err(netlink_error("opening netlink"))?;
    let is_gateway = config.is_gateway || config.is_default_gateway;
    let bridge = host::ensure_bridge(
        &mut host,
        config,
        is_gateway && addressing::has_ipv6(&addresses),
    )?;
    let host_name = create_veth_pair(&mut host, request, namespace, &bridge)?;
    let port = host
        .link(&host_name)
        .map_err(netlink_error("reading the host's veth"))?
        .ok_or_else(|| Error::failed(format!("link {host_name} went away")))?;
    if config.hairpin_mode || config.port_isolation {
        let options = PortOptions {
            hairpin: config.hairpin_mode,
            isolated: config.port_isolation,
        };
        host.set_port(port.index, options)
            .map_err(netlink_error("setting the bridge port"))?;
    }
    // The node proxy uses this alias to find the port of a pod that NetworkPolicies isolate. Five
    // addresses fit into an alias.
    let mut alias = "pod".to_owned();
    for ip in addresses.ips.iter().take(5) {
        alias = format!("{alias} {}", ip.address.addr());
    }
    host.set_alias(port.index, alias)
        .map_err(netlink_error("naming the bridge port"))?;
    let link = inside
        .link(&request.interface)
        .map_err(netlink_error("reading the container's veth"))?
        .ok_or_else(|| Error::failed(format!("link {} went away", request.interface)))?;

    let mut result = addresses;
    addressing::complete_gateways(&mut result, config);
    if !config.disable_container_interface {
        if !result.ips.is_empty() {
            namespace
                .run(|| addressing::prepare_container(&result, &request.interface, is_gateway))?;
        }
        addressing::configure(&mut inside, &link, &result)?;
    }
    if is_gateway {
        addressing::ensure_gateways(&mut host, &bridge, &result, config.force_address)?;
        // The host may keep the MAC of an address's previous owner cached for half a minute: the
        // container's announcement is lost if the bridge port does not forward yet.
        for ip in &result.ips {
            host.forget_neighbour(bridge.index, ip.address.addr())
                .map_err(netlink_error("forgetting a neighbour"))?;
        }
    }
    if config.ip_masq {
        for ip in &result.ips {
            nft::ensure(ip.address, &config.masquerade_except)?;
        }
    }
    if !request.config.dns.is_empty() {
        result.dns = request.config.dns.clone();
    }
    let composed = compose_result(request, result, &bridge, &port, &link);
    portmap::open(request, &composed)?;
    Ok(composed)
}

/// Builds the result of ADD: appends the three interfaces, the addresses and the routes to the
/// result of any earlier plugin in the chain.
fn compose_result(
    request: &Request,
    mut result: CniResult,
    bridge: &Link,
    port: &Link,
    link: &Link,
) -> CniResult {
    let mut composed = request.config.prev_result.clone().unwrap_or_default();
    let offset = composed.interfaces.len();
    let interface = |link: &Link, sandbox: &str| Interface {
        name: link.name.clone(),
        mac: link.mac_text(),
        mtu: Some(link.mtu),
        sandbox: sandbox.to_string(),
    };
    composed.interfaces.extend([
        interface(bridge, ""),
        interface(port, ""),
        interface(link, &request.netns),
    ]);
    result
        .ips
        .iter_mut()
        .for_each(|ip| ip.interface = Some(offset + 2));
    composed.ips.append(&mut result.ips);
    composed.routes.append(&mut result.routes);
    if !result.dns.is_empty() {
        composed.dns = result.dns;
    }
    composed
}

/// Creates a veth pair between the bridge and the container, and returns the random name of the
/// host's end.
fn create_veth_pair(
    host: &mut Netlink,
    request: &Request,
    namespace: &NetworkNamespace,
    bridge: &Link,
) -> Result<String, Error> {
    const ATTEMPTS: usize = 10;
    let container_mac = host::requested_mac(request)?;
    let mut outcome = Ok(());
    for _ in 0..ATTEMPTS {
        let host_name = format!("veth{:08x}", rand::rng().next_u32());
        outcome = host.create_veth(&VethPair {
            host_name: &host_name,
            container_name: &request.interface,
            container_mac,
            container_netns: namespace.file(),
            mtu: request.config.bridge.mtu,
            bridge: bridge.index,
        });
        match &outcome {
            Ok(()) => return Ok(host_name),
            // The name is taken, so another is tried.
            Err(failure) if failure.is(libc::EEXIST) => {}
            Err(_) => break,
        }
    }
    outcome
        .map(|()| String::new())
        .map_err(netlink_error("failed to make veth pair"))
}

fn remove_interface(namespace: &NetworkNamespace, name: &str) -> Result<(), Error> {
    let mut inside = namespace.run(|| Netlink::open().map_err(netlink_error("opening netlink")))?;
    match inside
        .link(name)
        .map_err(netlink_error("looking for the interface"))?
    {
        Some(link) => inside
            .delete_link(link.index)
            .map_err(netlink_error("removing the interface")),
        None => Ok(()),
    }
}

/// Handles CNI DEL: removes the container's hostPort rules and interface, and only then releases
/// its addresses. Succeeds if they are already gone.
pub fn del(request: &Request) -> Result<(), Error> {
    portmap::close(request)?;
    if let Some(namespace) = NetworkNamespace::open_if_exists(&request.netns) {
        remove_interface(&namespace, &request.interface)?;
    }
    ipam::del(request)
}

/// Handles CNI GC: releases the hostPorts and addresses of containers that no longer exist. Their
/// links vanished with their namespaces.
pub fn gc(request: &Request) -> Result<(), Error> {
    portmap::gc(request)?;
    ipam::gc(request)
}

/// Handles CNI STATUS: succeeds if the configuration is valid and the IPAM plugin is ready.
pub fn status(request: &Request) -> Result<(), Error> {
    host::check_config(&request.config.bridge)
        .map_err(|error| Error::not_available(error.message))?;
    ipam::status(request)
}
