//! The processes of a node.

use keelson_formats::family::Family;

use super::flags::Flags;
use super::process::{agent_process, host_address};
use super::{Facts, ProcessSpec, Stage, containerd, metrics_ports};
use crate::cluster::networking::{CNI_BINARIES, CNI_CONFIGURATIONS};
use crate::cluster::{Cluster, DOMAIN, Layout, Network, Part, PerFamily, binary};

/// For Keelson's processes, containerd and its shims under load. Idle, they take less than half of
/// it.
const RESERVED_ON_SERVER: &str = "512Mi";
const RESERVED_ON_WORKER: &str = "256Mi";

fn of_node(cluster: &Cluster, flags: Flags<'_>, name: &str) -> ProcessSpec {
    let process = flags.process(cluster, name, Stage::Agent);
    let namespace =
        (cluster.network == Network::Namespaces).then(|| cluster.namespace(process.owner()));
    ProcessSpec {
        namespace,
        ..process
    }
}

pub fn containerd(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    let arguments = vec![
        "--config".to_owned(),
        containerd::configuration_file(layout, node)
            .display()
            .to_string(),
    ];
    let process = of_node(cluster, Flags::new(layout), &format!("containerd-{node}"));
    ProcessSpec {
        binary: facts.containerd.clone(),
        arguments,
        stage: Stage::Runtime,
        ..process
    }
}

/// Tells a `component` who the node is, and where.
fn node_flags<'a>(
    cluster: &Cluster,
    layout: &'a Layout,
    facts: &Facts,
    index: usize,
    component: &str,
) -> Flags<'a> {
    let node = &cluster.node_names()[index];
    let addresses = match cluster.network {
        Network::Host => PerFamily {
            first: host_address(cluster, facts),
            second: cluster.second_address,
        },
        Network::Namespaces => cluster.node_addresses(index),
    };
    let offline_cache = layout.offline_cache(node).join(component);
    Flags::new(layout)
        .path("kubeconfig", layout.kubeconfig(node))
        .set("hostname-override", node)
        .set("node-ip", addresses)
        .optional(
            "offline-cache-dir",
            cluster.is_autonomous().then_some(offline_cache.display()),
        )
}

/// The proxy shares the agent's identity: to the API server both are the node.
pub fn nodeproxy(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    let name = format!("nodeproxy-{node}");
    let flags = node_flags(cluster, layout, facts, index, "nodeproxy")
        .set("cluster-cidr", cluster.ranges.pods)
        .set("cluster-dns", cluster.dns_address())
        .set("cluster-domain", cluster.domain())
        .path("state-dir", layout.node_state(node).join("proxy"))
        .path("runtime-dir", layout.node_runtime(node).join("proxy"))
        .set("healthz-port", cluster.ports().proxy_health)
        .set("metrics-port", metrics_ports::of_proxy(cluster))
        .set("dns-metrics-port", metrics_ports::of_dns(cluster))
        .optional("disable", cluster.networking.disabled_in_proxy())
        .traces(&name);
    of_node(cluster, flags, &name)
}

/// It is the node too. It keeps no spans on disk, for which a thread would wake while there is
/// nothing to serve.
pub fn gateway(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    let flags = node_flags(cluster, layout, facts, index, "gateway")
        .optional(
            "cluster-domain",
            Some(cluster.domain()).filter(|domain| *domain != DOMAIN),
        )
        .path("runtime-dir", layout.node_runtime(node).join("gateway"))
        .set("healthz-port", cluster.ports().gateway_health);
    // Another CNI plugin may give a pod the address from which the gateway would connect.
    let flags = if cluster.networking.has(Part::Cni) {
        flags.set("cluster-cidr", cluster.ranges.pods)
    } else {
        flags
    };
    of_node(cluster, flags, &format!("gateway-{node}"))
}

/// It runs from the agent's binary, with the node's identity.
pub fn tunnel(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    let flags = node_flags(cluster, layout, facts, index, keelson_mesh::PROCESS)
        .optional("advertise-address", cluster.advertise_address)
        .set("cluster-cidr", cluster.ranges.pods)
        .set("cni-bridge", cluster.pod_bridge())
        .path("runtime-dir", layout.node_runtime(node))
        .certificate("tls-cert-file", "tls-private-key-file", node)
        .ca("client-ca-file")
        .set("healthz-port", cluster.ports().tunnel_health);
    let mut process = of_node(cluster, flags, &format!("{}-{node}", keelson_mesh::PROCESS));
    process
        .arguments
        .insert(0, keelson_mesh::PROCESS.to_owned());
    ProcessSpec {
        binary: binary(&cluster.binaries, "nodeagent"),
        ..process
    }
}

pub fn nodeagent(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let ports = cluster.ports();
    let node = &cluster.node_names()[index];
    let state = layout.node_state(node);
    let own_plugins = layout.state().join("cni/bin").display().to_string();
    // The usual directory is read only on request: Podman and earlier clusters leave their
    // configurations in it.
    let (cni_configurations, cni_binaries, bridge) = match cluster.networking.has(Part::Cni) {
        true => (
            state.join("cni/net.d"),
            format!("{own_plugins},{CNI_BINARIES}"),
            cluster.pod_bridge(),
        ),
        false => (
            CNI_CONFIGURATIONS.into(),
            format!("{CNI_BINARIES},{own_plugins}"),
            "",
        ),
    };
    let reserved = if cluster.is_server() {
        RESERVED_ON_SERVER
    } else {
        RESERVED_ON_WORKER
    };
    let flags = node_flags(cluster, layout, facts, index, "nodeagent")
        .optional(
            "address",
            cluster
                .ranges
                .has(Family::V6)
                .then(|| cluster.any_address()),
        )
        .path("root-dir", state.join("agent"))
        .optional(
            "standard-paths-root",
            (cluster.network == Network::Host).then(|| layout.root().display()),
        )
        .path("pod-logs-dir", layout.pod_logs())
        .path("runtime-dir", layout.node_runtime(node))
        .path("runtime-root", layout.node_runtime(node).join("runc"))
        .set(
            "container-runtime-endpoint",
            format!("unix://{}", layout.containerd_socket(node).display()),
        )
        .certificate("tls-cert-file", "tls-private-key-file", node)
        .ca("client-ca-file")
        .set("port", ports.node)
        .set("healthz-port", ports.node_health)
        .set("cluster-dns", cluster.dns_address())
        .set("cluster-domain", cluster.domain())
        .set("cgroup-root", cluster.cgroup_root(node))
        .optional(
            "default-reserved-memory",
            cluster.reserves_memory.then_some(reserved),
        )
        .path("cni-conf-dir", cni_configurations)
        .set("cni-bin-dir", cni_binaries)
        .path("cni-state-dir", state.join("cni/state"))
        .set("cni-bridge", bridge)
        .optional(
            "wireguard",
            cluster.networking.is_encrypted().then_some(true),
        )
        .optional("drop-strangers", cluster.drops_strangers().then_some(true))
        .optional(
            "default-external-ip",
            cluster
                .advertise_address
                .filter(|_| cluster.networking.is_encrypted()),
        )
        .set("non-masquerade-cidr", cluster.ranges.pods)
        .traces(&agent_process(node));
    of_node(cluster, flags, &agent_process(node))
}
