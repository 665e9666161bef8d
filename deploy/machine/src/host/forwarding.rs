//! IP forwarding, without which pods reach only their own node. `sysctl --system` switches it off
//! on a hardened machine.

use keelson_formats::family::Family;
use keelson_terminal::{Error, Result};

use crate::cluster::Cluster;

fn setting(family: Family) -> &'static str {
    if family == Family::V4 {
        "net.ipv4.ip_forward"
    } else {
        "net.ipv6.conf.all.forwarding"
    }
}

fn file(family: Family) -> String {
    format!("/proc/sys/{}", setting(family).replace('.', "/"))
}

/// Enables IP forwarding in the calling thread's network namespace.
pub fn enable(family: Family) -> Result<()> {
    let enabled = match family {
        Family::V4 => keelson_files::overwrite(file(family), "1"),
        Family::V6 => keelson_nftables::forwarding::enable_ipv6(),
    };
    enabled.map_err(|error| Error::tried(format!("switch {family} forwarding on"), error))
}

/// Switches `route_localnet` off, which node ports at 127.0.0.1 need. Without the proxy's rules, it
/// lets a neighbor reach all that listens on loopback.
pub fn stop_routing_loopback() -> Result<()> {
    keelson_files::overwrite("/proc/sys/net/ipv4/conf/all/route_localnet", "0")
        .map_err(|error| Error::tried("switch route_localnet off", error))
}

/// The cluster's families in which the machine does not forward.
pub fn switched_off(cluster: &Cluster) -> impl Iterator<Item = Family> {
    let is_off = |family: &Family| {
        std::fs::read_to_string(file(*family)).is_ok_and(|value| value.trim() == "0")
    };
    cluster.bridge_families().iter().filter(is_off)
}

pub fn problem(family: Family) -> String {
    format!(
        "{family} forwarding is off, so pods reach only their own node; type: sysctl -w {}=1, and set it so in /etc/sysctl.d",
        setting(family)
    )
}
