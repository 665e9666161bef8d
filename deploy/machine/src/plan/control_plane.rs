//! The processes of a server.

use keelson_formats::family::Family;

use super::flags::Flags;
use super::process::api_address;
use super::{Facts, ProcessSpec, Stage, metrics_ports};
use crate::cluster::{Cluster, Layout, Network, Part, Ranges, namespace_file};

/// Nobody reads from a witness, so its cache only has to serve the writes.
const WITNESS_CACHE_BYTES: u64 = 1 << 20;
/// With these options, jemalloc trades speed for memory.
const WITNESS_ALLOCATOR: &str = "narenas:1,tcache:false,dirty_decay_ms:0";

pub fn store(cluster: &Cluster, layout: &Layout, index: u8) -> ProcessSpec {
    let name = &cluster.member_names()[usize::from(index)];
    let joins = cluster.open_store || index >= cluster.founding_members();
    // On a witness, `keelson` has no other certificate than the member's.
    let own_client = if cluster.is_witness {
        ",keelson:raftstore"
    } else {
        ""
    };
    let flags = Flags::new(layout)
        .set("name", name)
        .path("data-dir", layout.store(name))
        .path("member-record", layout.member_record(name))
        .set(
            "listen-client-urls",
            format!(
                "{},{}",
                socket_url(layout, name),
                listened(cluster, cluster.client_url(index))
            ),
        )
        .set(
            "advertise-client-urls",
            cluster.advertised_client_url(index),
        )
        .set(
            "listen-peer-urls",
            listened(cluster, cluster.peer_url(index)),
        )
        .set("initial-advertise-peer-urls", cluster.peer_url(index))
        .set("initial-cluster", initial_cluster(cluster, joins))
        .set(
            "initial-cluster-state",
            if joins { "existing" } else { "new" },
        )
        .set(
            "listen-metrics-urls",
            format!(
                "http://127.0.0.1:{}",
                cluster.ports().store_health + u16::from(index)
            ),
        )
        .certificate("cert-file", "key-file", "raftstore")
        .ca("trusted-ca-file")
        .certificate("peer-cert-file", "peer-key-file", "raftstore")
        .ca("peer-trusted-ca-file")
        .set(
            "client-cert-allowed-cn",
            format!("keelson:apiserver,keelson:operator{own_client}"),
        )
        .set("peer-cert-allowed-cn", "keelson:raftstore");
    let flags = match cluster.is_witness {
        true => flags
            .set("witness", true)
            .set("state-cache-bytes", WITNESS_CACHE_BYTES),
        false => flags.traces(&format!("raftstore-{name}")),
    };
    let mut process = flags.process(cluster, &format!("raftstore-{name}"), Stage::Store);
    if cluster.is_witness {
        process
            .inputs
            .environment
            .insert("_RJEM_MALLOC_CONF".to_owned(), WITNESS_ALLOCATOR.to_owned());
    }
    process
}

/// The members that a new one finds its cluster by. It counts only where there is no data yet.
fn initial_cluster(cluster: &Cluster, joins: bool) -> String {
    let before = cluster
        .joined
        .iter()
        .flat_map(|joined| joined.members.iter().flatten());
    let before = before.map(|member| (member.name.clone(), member.peer_url.clone()));
    // A founding member's flags stay as they are when the store grows: it need not be started
    // again.
    let count = if joins {
        cluster.members
    } else {
        cluster.founding_members()
    };
    let own = cluster
        .member_names()
        .into_iter()
        .zip((0..count).map(|index| cluster.peer_url(index)));
    let all: Vec<String> = before
        .chain(own)
        .map(|(name, url)| format!("{name}={url}"))
        .collect();
    all.join(",")
}

/// A member that others reach listens at all addresses: this machine's own clients come by
/// loopback.
fn listened(cluster: &Cluster, url: String) -> String {
    match url.rsplit_once(':') {
        Some((_, port)) if cluster.open_store => {
            let any = if cluster.address.is_some_and(|address| address.is_ipv6()) {
                "[::]"
            } else {
                "0.0.0.0"
            };
            format!("https://{any}:{port}")
        }
        _ => url,
    }
}

fn socket_url(layout: &Layout, member: &str) -> String {
    format!("unix://{}", layout.store_socket(member).display())
}

pub fn apiserver(cluster: &Cluster, layout: &Layout, facts: &Facts) -> ProcessSpec {
    let ports = cluster.ports();
    let sockets = cluster
        .member_names()
        .into_iter()
        .map(|member| socket_url(layout, &member));
    let issuer = if cluster.is_trial {
        "trial.invalid"
    } else {
        "kubernetes.default.svc"
    };
    // The sockets are the shorter way; the first that accepts a connection is taken.
    let servers: Vec<String> = sockets
        .chain((0..cluster.members).map(|index| cluster.client_url(index)))
        .collect();
    let flags = Flags::new(layout)
        .set("etcd-servers", servers.join(","))
        .ca("etcd-cafile")
        .certificate("etcd-certfile", "etcd-keyfile", "apiserver")
        .set("bind-address", cluster.any_address())
        .set("secure-port", ports.api)
        .set("grpc-port", ports.api_grpc)
        .set("advertise-address", api_address(cluster, facts))
        .ca("client-ca-file")
        .certificate("tls-cert-file", "tls-private-key-file", "apiserver")
        .certificate(
            "kubelet-client-certificate",
            "kubelet-client-key",
            "apiserver",
        )
        .ca("kubelet-certificate-authority")
        .certificate(
            "proxy-client-cert-file",
            "proxy-client-key-file",
            "front-proxy",
        )
        .ca("requestheader-client-ca-file")
        .certificate(
            "cluster-signing-cert-file",
            "cluster-signing-key-file",
            "ca",
        )
        .path("service-account-key-file", layout.pki_file("sa", "pub"))
        .path(
            "service-account-signing-key-file",
            layout.pki_file("sa", "key"),
        )
        .set(
            "service-account-issuer",
            format!("https://{issuer}.{}", cluster.domain()),
        )
        .encryption()
        .set("service-cluster-ip-range", cluster.ranges.services)
        .set("relay-metrics", metrics_ports::relays(cluster))
        .optional(
            "service-node-port-range",
            cluster.networking.node_ports.as_ref(),
        )
        .optional(
            "cluster-dns",
            cluster
                .networking
                .has(Part::Dns)
                .then(|| cluster.dns_address()),
        )
        .optional("pod-network", pod_network(cluster))
        .path("history-dir", layout.state().join("history"))
        .path("scratch-dir", layout.state())
        .traces("apiserver");
    let flags = flags.optional(
        "virtual-ip",
        cluster.virtual_ip.filter(|_| !cluster.is_trial),
    );
    let flags = if cluster.writes_audit_log {
        flags.path("audit-log-path", layout.log("audit"))
    } else {
        flags
    };
    flags.process(cluster, "apiserver", Stage::Api)
}

/// The routes to pods are in the namespace of a node.
fn pod_network(cluster: &Cluster) -> Option<String> {
    let node = cluster
        .node_names()
        .into_iter()
        .next()
        .filter(|_| !cluster.is_trial)?;
    Some(match cluster.network {
        Network::Host => "host".to_owned(),
        Network::Namespaces => namespace_file(&cluster.namespace(&node))
            .display()
            .to_string(),
    })
}

/// A client of the API server whose own port is for this machine alone.
fn on_loopback<'a>(layout: &'a Layout, name: &str, port: u16) -> Flags<'a> {
    let flags = Flags::new(layout).path("kubeconfig", layout.kubeconfig(name));
    flags
        .set("bind-address", "127.0.0.1")
        .set("secure-port", port)
        .certificate("tls-cert-file", "tls-private-key-file", name)
}

pub fn controllers(cluster: &Cluster, layout: &Layout) -> ProcessSpec {
    let flags = on_loopback(layout, "controllers", cluster.ports().controllers)
        .ca("root-ca-file")
        .set("cluster-cidr", cluster.ranges.pods)
        .set("allocate-node-cidrs", "true")
        .optional(
            "load-balancer",
            (!cluster.networking.has(Part::LoadBalancer)).then_some(false),
        )
        .optional(
            "store-peers",
            (!cluster.is_trial).then(|| cluster.peer_url(0)),
        )
        .traces("controllers");
    // The default is left out, so that the controllers' own configuration file can set it.
    let ranges = &cluster.ranges;
    let mask = ranges
        .mask(Family::V4)
        .filter(|mask| *mask != Ranges::default().node_mask);
    let flags = match ranges.mask(Family::V6) {
        None => flags.optional("node-cidr-mask-size", mask),
        Some(of_ipv6) => flags
            .optional("node-cidr-mask-size-ipv4", mask)
            .set("node-cidr-mask-size-ipv6", of_ipv6),
    };
    flags.process(cluster, "controllers", Stage::Control)
}

pub fn scheduler(cluster: &Cluster, layout: &Layout) -> ProcessSpec {
    let flags = on_loopback(layout, "scheduler", cluster.ports().scheduler).traces("scheduler");
    flags.process(cluster, "scheduler", Stage::Control)
}
