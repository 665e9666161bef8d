//! A firewall that nobody else may open: what its owner has to type.

use ipnet::IpNet;
use keelson_nftables::{Family, dump};

use super::commands::run;

/// None where no such firewall stands in the way of these networks. `bridge` is the link from which
/// their packets come.
pub fn problem(networks: &[IpNet], bridge: &str) -> Option<String> {
    dump::tables(Family::Inet)
        .ok()?
        .iter()
        .find(|table| *table == "firewalld")?;
    let ask = |flag| run(&["firewall-cmd", flag]).unwrap_or_default();
    let zones = ask("--list-all-zones");
    let mut missing = networks.to_vec();
    missing.retain(|network| !is_trusted(&zones, network, bridge, || ask("--get-default-zone")));
    let sources: String = missing
        .iter()
        .map(|network| format!(" --add-source={network}"))
        .collect();
    (!missing.is_empty()).then(|| {
        format!(
            "firewalld keeps pods from DNS, each other and the world; type: \
             firewall-cmd --permanent --zone=trusted{sources} && firewall-cmd --reload"
        )
    })
}

/// A packet is in the zone of its source, or else of its interface, or else in the default zone.
fn is_trusted(
    listing: &str,
    network: &IpNet,
    bridge: &str,
    default_zone: impl Fn() -> String,
) -> bool {
    let zones = || listing.split("\n\n").map(str::trim);
    let has_source = |zone: &&str| {
        values(zone, "sources:")
            .flat_map(str::parse)
            .any(|it: IpNet| it.contains(network))
    };
    let has_bridge = |zone: &&str| values(zone, "interfaces:").any(|interface| interface == bridge);
    let by_default = || {
        let name = default_zone();
        zones().find(|zone| zone.split_whitespace().next() == Some(name.trim()))
    };
    let zone = zones()
        .find(has_source)
        .or_else(|| zones().find(has_bridge))
        .or_else(by_default);
    zone.is_some_and(|zone| values(zone, "target:").eq(["ACCEPT"]))
}

fn values<'a>(zone: &'a str, key: &str) -> impl Iterator<Item = &'a str> {
    zone.lines()
        .find_map(|line| line.trim_start().strip_prefix(key))
        .unwrap_or_default()
        .split_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_may_be_trusted_by_their_range_their_bridge_or_the_default_zone() {
        let pods: IpNet = "10.244.0.0/16".parse().expect("a network");
        for (interfaces, sources, default_zone, expected) in [
            ("", "", "public", false),
            ("docker0", "10.244.0.0/24", "public", false),
            ("", "192.0.2.0/24 10.0.0.0/8", "public", true),
            ("cnio0", "", "public", true),
            ("", "", "trusted\n", true),
        ] {
            let listing = format!(
                "public (active)\n  target: default\n  interfaces: eth0\n  sources: \n  rich rules: \n\n\
                 trusted\n  target: ACCEPT\n  interfaces: {interfaces}\n  sources: {sources}\n  rich rules: \n\n"
            );
            assert_eq!(
                is_trusted(&listing, &pods, "cnio0", || default_zone.to_owned()),
                expected,
                "{listing}"
            );
        }
    }
}
