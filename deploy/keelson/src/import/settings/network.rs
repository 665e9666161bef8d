//! Carries over the address ranges, and decides which built-in parts of the network are off. Pure.

use keelson_objects::meta;
use keelson_terminal::{Error, Result};
use serde_json::Value;

use super::Settings;
use super::flags::K3S;
use crate::import::object::{self, Object, items, text};
use crate::import::plan::nodes::FLANNEL_BACKEND;
use crate::import::report::Report;

/// The DaemonSets of the CNI plugins that stay. They enforce policies of their own, which Keelson's
/// network would ignore.
const CNI_PLUGINS: [&str; 7] = [
    "antrea-agent",
    "calico-node",
    "canal",
    "cilium",
    "kube-ovn-cni",
    "kube-router",
    "weave-net",
];

pub fn carry_over(
    settings: &mut Settings<'_>,
    node: &Value,
    objects: &[Object],
    report: &mut Report,
) -> Result<()> {
    let flags = &settings.flags;
    let of_k3s = |name, default: &str| {
        Some(flags.list(name).join(","))
            .filter(|it| !it.is_empty())
            .or(flags.is_k3s.then(|| default.to_owned()))
    };
    let of_component = |component, name| flags.get(component, name).map(str::to_owned);
    let of_api =
        object::find(objects, "servicecidrs.networking.k8s.io", "kubernetes").map(|range| {
            Vec::from_iter(items(range, "/spec/cidrs").iter().filter_map(Value::as_str)).join(",")
        });
    let services = of_api
        .or(of_component("apiserver", "service-cluster-ip-range"))
        .or(of_k3s("service-cidr", "10.43.0.0/16"));
    if services.is_none() {
        return Err(
            Error::new("the old cluster's range for Services is unknown")
                .hint("upgrade it to 1.33 or later"),
        );
    }
    let dns = object::find(objects, "services", "kube-system/kube-dns")
        .map(|service| text(service, "/spec/clusterIP").to_owned());
    let domain =
        of_k3s("cluster-domain", "cluster.local").or(of_component("nodeagent", "cluster-domain"));
    let node_ports = flags
        .get(K3S, "service-node-port-range")
        .or(flags.get("apiserver", "service-node-port-range"));
    let mut values = vec![
        (
            "cluster-cidr",
            of_component("controllers", "cluster-cidr").or(of_k3s("cluster-cidr", "10.42.0.0/16")),
        ),
        ("service-cidr", services),
        (
            "cluster-dns",
            dns.or(flags
                .list("cluster-dns")
                .first()
                .map(|address| (*address).to_owned())),
        ),
        ("cluster-domain", domain),
        ("service-node-port-range", node_ports.map(str::to_owned)),
    ];
    for (network, length) in items(node, "/spec/podCIDRs")
        .iter()
        .filter_map(|range| range.as_str()?.split_once('/'))
    {
        let key = if network.contains(':') {
            "node-cidr-mask-size-ipv6"
        } else {
            "node-cidr-mask-size"
        };
        values.push((key, Some(length.to_owned())));
    }
    let is_encrypted = flags
        .get(K3S, "flannel-backend")
        .or(meta::annotation(node, FLANNEL_BACKEND))
        .is_some_and(|backend| backend.starts_with("wireguard"));
    let disabled = disabled_parts(settings, objects, report);
    values
        .into_iter()
        .for_each(|(key, value)| settings.set(key, value));
    settings.set("encrypt-network", is_encrypted.then_some(true));
    settings.set("disable", Some(disabled).filter(|parts| !parts.is_empty()));
    Ok(())
}

/// Has node ports and load balancers respond at the addresses at which they did. Only in the mode
/// nftables does kube-proxy default to the node's own, and ServiceLB never does.
pub fn carry_node_ports(settings: &mut Settings<'_>) {
    let flags = &settings.flags;
    let either = |flag, field| {
        flags
            .get("nodeproxy", flag)
            .or(flags.get("nodeproxy", field))
    };
    let is_nftables = either("proxy-mode", "mode") == Some("nftables");
    let has_balancer = flags.is_k3s && !flags.list("disable").contains(&"servicelb");
    let all = (has_balancer || !is_nftables).then_some("0.0.0.0/0,::/0");
    if let Some(ranges) = either("nodeport-addresses", "nodePortAddresses").or(all) {
        settings.config["nodeproxy"]["nodeport-addresses"] = ranges.into();
    }
}

/// A built-in part is on only where the old cluster had its counterpart, so that nothing is served
/// twice, or newly exposed.
fn disabled_parts(
    settings: &Settings<'_>,
    objects: &[Object],
    report: &mut Report,
) -> Vec<&'static str> {
    let flags = &settings.flags;
    let daemon_sets = Vec::from_iter(object::all(objects, "daemonsets.apps").map(meta::name));
    let is_set = |name| flags.get(K3S, name) == Some("true");
    let plugin = daemon_sets.iter().find(|name| CNI_PLUGINS.contains(name));
    let has_own_cni = plugin.is_some() || flags.get(K3S, "flannel-backend") == Some("none");
    if has_own_cni {
        report.kept.push(format!(
            "Your CNI plugin ({}), so the built-in pod network is off",
            plugin.unwrap_or(&"unknown")
        ));
    } else {
        report
            .replaced
            .insert("The pod network. Pods get new addresses in their nodes' ranges".to_owned());
        if !flags.is_k3s
            && object::all(objects, "networkpolicies.networking.k8s.io")
                .next()
                .is_some()
        {
            report.problems.insert(
                "NetworkPolicies are enforced from now on, which Flannel did not do.".to_owned(),
            );
        }
    }
    let has_proxy = if flags.is_k3s {
        !is_set("disable-kube-proxy")
    } else {
        daemon_sets.contains(&"kube-proxy")
    };
    let parts = [
        ("cni", has_own_cni),
        (
            "network-policy",
            has_own_cni || is_set("disable-network-policy"),
        ),
        ("dns", settings.has_own_dns()),
        ("services", has_own_cni && !has_proxy),
        (
            "load-balancer",
            !flags.is_k3s || flags.list("disable").contains(&"servicelb"),
        ),
    ];
    parts
        .into_iter()
        .filter_map(|(part, is_off)| is_off.then_some(part))
        .collect()
}
