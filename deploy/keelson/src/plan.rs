//! Which processes a cluster consists of on this machine, and with which arguments: a pure function of the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, DOMAIN, Network};
use crate::error::{Error, Result};
use crate::families::{Family, PerFamily};
use crate::layout::{Layout, program};
use crate::networking::{CNI_BINARIES, CNI_CONFIGURATIONS, Part};
use crate::ranges::Ranges;

/// When a process is stopped relative to the others: the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Agent,
    Control,
    Api,
    Runtime,
    Store,
}

/// One supervised process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessSpec {
    pub name: String,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// The network namespace in which it runs, by name.
    pub namespace: Option<String>,
    pub stage: Stage,
    pub inputs: Inputs,
}

/// What a process reads at its start beside its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    pub environment: BTreeMap<String, String>,
    /// Of the files that the user's flags name.
    digests: Vec<String>,
}

impl Inputs {
    /// Changes when any of them does; empty if there are none.
    pub fn revision(&self) -> String {
        match *self == Self::default() {
            true => String::new(),
            false => hex::encode(Sha256::digest(serde_json::json!([self.environment, self.digests]).to_string())),
        }
    }
}

impl ProcessSpec {
    /// Whether a name means this process: its own, or that of its kind (`nodeagent` for `nodeagent-node-1`).
    pub fn is(&self, name: &str) -> bool {
        self.name == name || self.kind() == name
    }

    /// What follows the kind in its name: its member or its node.
    pub fn owner(&self) -> &str {
        self.name.split_once('-').map_or("", |(_, owner)| owner)
    }

    pub fn kind(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }
}

/// What the plan needs to know about the machine.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The machine's address as others see it.
    pub host_address: IpAddr,
    pub containerd: PathBuf,
}

/// Every process of the cluster, in the order in which they are started.
pub fn processes(cluster: &Cluster, layout: &Layout, facts: &Facts) -> Vec<ProcessSpec> {
    let mut all = possible_processes(cluster, layout, facts);
    all.retain(|process| !process.is("gateway") || crate::gateway::runs_on(cluster, process.owner()));
    all
}

/// Also the gateways that are switched off or not installed.
pub fn possible_processes(cluster: &Cluster, layout: &Layout, facts: &Facts) -> Vec<ProcessSpec> {
    let mut all: Vec<ProcessSpec> = (0..cluster.members).map(|index| store(cluster, layout, index)).collect();
    if cluster.is_trial {
        let mut server = apiserver(cluster, layout, facts);
        let given = cluster.extra_flags.get("apiserver").into_iter().flatten();
        server.arguments.extend(given.filter(|flag| crate::trial::takes_flag(flag)).cloned());
        let isolated = |process| ProcessSpec { namespace: Some(cluster.trial_namespace()), ..process };
        return all.into_iter().chain([server]).map(isolated).collect();
    }
    if cluster.is_server() {
        all.push(apiserver(cluster, layout, facts));
        all.push(controllers(cluster, layout));
        all.push(scheduler(cluster, layout));
    }
    for index in 0..usize::from(cluster.nodes) {
        all.push(containerd(cluster, layout, facts, index));
        all.push(nodeproxy(cluster, layout, facts, index));
        all.push(nodeagent(cluster, layout, facts, index));
        all.push(gateway(cluster, layout, facts, index));
    }
    for process in &mut all {
        let own = cluster.extra_flags.get(&process.name).or_else(|| cluster.extra_flags.get(process.kind()));
        process.arguments.extend(own.into_iter().flatten().cloned());
        if let Some(settings) = &cluster.settings {
            process.inputs.digests =
                process.arguments.iter().filter_map(|flag| settings.digests.get(flag)).cloned().collect();
            if process.is("nodeagent") {
                process.inputs.environment = settings.environment.clone();
            }
        }
    }
    all
}

/// The process of this name, or all of this kind.
pub fn named<'a>(processes: &'a [ProcessSpec], component: &str) -> Result<Vec<&'a ProcessSpec>> {
    let named: Vec<&ProcessSpec> = processes.iter().filter(|process| process.is(component)).collect();
    if named.is_empty() {
        let names: Vec<&str> = processes.iter().map(|process| process.name.as_str()).collect();
        return Err(Error::new(format!("this machine has no component {component}"))
            .hint(format!("name one of {}, or all of a kind, such as nodeagent", names.join(", "))));
    }
    Ok(named)
}

/// The machine's address, as others see it.
pub fn host_address(cluster: &Cluster, facts: &Facts) -> IpAddr {
    cluster.address.unwrap_or(facts.host_address)
}

/// The same, and its address of a second family.
pub fn host_addresses(cluster: &Cluster, facts: &Facts) -> Vec<IpAddr> {
    [host_address(cluster, facts)].into_iter().chain(cluster.second_address).collect()
}

/// The address under which nodes and people reach the API server.
pub fn api_address(cluster: &Cluster, facts: &Facts) -> IpAddr {
    match cluster.network {
        _ if cluster.is_trial => cluster.ranges.primary().loopback(),
        Network::Host => cluster.advertise_address.unwrap_or_else(|| host_address(cluster, facts)),
        Network::Namespaces => cluster.api_on_bridge(),
    }
}

struct Flags<'a> {
    layout: &'a Layout,
    list: Vec<String>,
}

impl<'a> Flags<'a> {
    fn new(layout: &'a Layout) -> Self {
        Self { layout, list: Vec::new() }
    }

    fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.list.push(format!("--{name}={value}"));
        self
    }

    fn optional(self, name: &str, value: Option<impl std::fmt::Display>) -> Self {
        value.into_iter().fold(self, |flags, value| flags.set(name, value))
    }

    fn path(self, name: &str, path: PathBuf) -> Self {
        self.set(name, path.display())
    }

    fn certificate(self, certificate_flag: &str, key_flag: &str, identity: &str) -> Self {
        let (certificate, key) = (self.layout.pki_file(identity, "crt"), self.layout.pki_file(identity, "key"));
        self.path(certificate_flag, certificate).path(key_flag, key)
    }

    fn ca(self, flag: &str) -> Self {
        let ca = self.layout.pki_file("ca", "crt");
        self.path(flag, ca)
    }

    /// A flag that the user gives comes later on the command line, and wins.
    fn encryption(self) -> Self {
        let file = self.layout.encryption_config();
        match file.exists() {
            true => {
                self.path("encryption-provider-config", file).set("encryption-provider-config-automatic-reload", true)
            }
            false => self,
        }
    }

    fn traces(self, process: &str) -> Self {
        let traces = self.layout.traces().join(process);
        self.path("trace-dir", traces)
    }
}

fn store(cluster: &Cluster, layout: &Layout, index: u8) -> ProcessSpec {
    let name = &cluster.member_names()[usize::from(index)];
    let joins = cluster.open_store || index >= cluster.founding_members();
    let flags = Flags::new(layout)
        .set("name", name)
        .path("data-dir", layout.store(name))
        .path("member-record", layout.member_record(name))
        .set(
            "listen-client-urls",
            format!("{},{}", socket_url(layout, name), listened(cluster, cluster.client_url(index))),
        )
        .set("advertise-client-urls", cluster.advertised_client_url(index))
        .set("listen-peer-urls", listened(cluster, cluster.peer_url(index)))
        .set("initial-advertise-peer-urls", cluster.peer_url(index))
        .set("initial-cluster", initial_cluster(cluster, joins))
        .set("initial-cluster-state", if joins { "existing" } else { "new" })
        .set("listen-metrics-urls", format!("http://127.0.0.1:{}", cluster.ports().store_health + u16::from(index)))
        .certificate("cert-file", "key-file", "raftstore")
        .ca("trusted-ca-file")
        .certificate("peer-cert-file", "peer-key-file", "raftstore")
        .ca("peer-trusted-ca-file")
        .set("client-cert-allowed-cn", "keelson:apiserver,keelson:operator")
        .set("peer-cert-allowed-cn", "keelson:raftstore")
        .traces(&format!("raftstore-{name}"));
    ProcessSpec {
        name: format!("raftstore-{name}"),
        program: program(&cluster.binaries, "raftstore"),
        arguments: flags.list,
        namespace: None,
        stage: Stage::Store,
        inputs: Inputs::default(),
    }
}

/// The members that a new one finds its cluster by. It counts only where there is no data yet.
fn initial_cluster(cluster: &Cluster, joins: bool) -> String {
    let before = cluster.joined.iter().flat_map(|joined| joined.members.iter().flatten());
    let before = before.map(|member| (member.name.clone(), member.peer_url.clone()));
    // A founding member's flags stay as they are when the store grows: it need not be started again.
    let count = if joins { cluster.members } else { cluster.founding_members() };
    let own = cluster.member_names().into_iter().zip((0..count).map(|index| cluster.peer_url(index)));
    let all: Vec<String> = before.chain(own).map(|(name, url)| format!("{name}={url}")).collect();
    all.join(",")
}

/// A member that others reach listens at all addresses: this machine's own clients come by loopback.
fn listened(cluster: &Cluster, url: String) -> String {
    match url.rsplit_once(':') {
        Some((_, port)) if cluster.open_store => {
            let any = if cluster.address.is_some_and(|address| address.is_ipv6()) { "[::]" } else { "0.0.0.0" };
            format!("https://{any}:{port}")
        }
        _ => url,
    }
}

fn socket_url(layout: &Layout, member: &str) -> String {
    format!("unix://{}", layout.store_socket(member).display())
}

fn apiserver(cluster: &Cluster, layout: &Layout, facts: &Facts) -> ProcessSpec {
    let ports = cluster.ports();
    let sockets = cluster.member_names().into_iter().map(|member| socket_url(layout, &member));
    let issuer = if cluster.is_trial { "trial.invalid" } else { "kubernetes.default.svc" };
    // The sockets are the shorter way; the first that accepts a connection is taken.
    let servers: Vec<String> = sockets.chain((0..cluster.members).map(|index| cluster.client_url(index))).collect();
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
        .certificate("kubelet-client-certificate", "kubelet-client-key", "apiserver")
        .ca("kubelet-certificate-authority")
        .certificate("proxy-client-cert-file", "proxy-client-key-file", "front-proxy")
        .ca("requestheader-client-ca-file")
        .certificate("cluster-signing-cert-file", "cluster-signing-key-file", "ca")
        .path("service-account-key-file", layout.pki_file("sa", "pub"))
        .path("service-account-signing-key-file", layout.pki_file("sa", "key"))
        .set("service-account-issuer", format!("https://{issuer}.{}", cluster.domain()))
        .encryption()
        .set("service-cluster-ip-range", cluster.ranges.services)
        .set("relay-metrics", crate::metrics_ports::relays(cluster))
        .optional("service-node-port-range", cluster.networking.node_ports.as_ref())
        .optional("cluster-dns", cluster.networking.has(Part::Dns).then(|| cluster.dns_address()))
        .path("history-dir", layout.state().join("history"))
        .traces("apiserver");
    let flags = flags.optional("virtual-ip", cluster.virtual_ip.filter(|_| !cluster.is_trial));
    let flags = if cluster.writes_audit_log { flags.path("audit-log-path", layout.log("audit")) } else { flags };
    ProcessSpec {
        name: "apiserver".to_owned(),
        program: program(&cluster.binaries, "apiserver"),
        arguments: flags.list,
        namespace: None,
        stage: Stage::Api,
        inputs: Inputs::default(),
    }
}

fn controllers(cluster: &Cluster, layout: &Layout) -> ProcessSpec {
    let flags = Flags::new(layout)
        .path("kubeconfig", layout.kubeconfig("controllers"))
        .set("bind-address", "127.0.0.1")
        .set("secure-port", cluster.ports().controllers)
        .certificate("tls-cert-file", "tls-private-key-file", "controllers")
        .ca("root-ca-file")
        .set("cluster-cidr", cluster.ranges.pods)
        .set("allocate-node-cidrs", "true")
        .traces("controllers");
    // The default is left out, so that the controllers' own configuration file can set it.
    let ranges = &cluster.ranges;
    let mask = ranges.mask(Family::V4).filter(|mask| *mask != Ranges::default().node_mask);
    let flags = match ranges.mask(Family::V6) {
        None => flags.optional("node-cidr-mask-size", mask),
        Some(of_ipv6) => flags.optional("node-cidr-mask-size-ipv4", mask).set("node-cidr-mask-size-ipv6", of_ipv6),
    };
    ProcessSpec {
        name: "controllers".to_owned(),
        program: program(&cluster.binaries, "controllers"),
        arguments: flags.list,
        namespace: None,
        stage: Stage::Control,
        inputs: Inputs::default(),
    }
}

fn scheduler(cluster: &Cluster, layout: &Layout) -> ProcessSpec {
    let flags = Flags::new(layout)
        .path("kubeconfig", layout.kubeconfig("scheduler"))
        .set("bind-address", "127.0.0.1")
        .set("secure-port", cluster.ports().scheduler)
        .certificate("tls-cert-file", "tls-private-key-file", "scheduler")
        .traces("scheduler");
    ProcessSpec {
        name: "scheduler".to_owned(),
        program: program(&cluster.binaries, "scheduler"),
        arguments: flags.list,
        namespace: None,
        stage: Stage::Control,
        inputs: Inputs::default(),
    }
}

fn node_namespace(cluster: &Cluster, node: &str) -> Option<String> {
    (cluster.network == Network::Namespaces).then(|| cluster.namespace(node))
}

fn containerd(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    ProcessSpec {
        name: format!("containerd-{node}"),
        program: facts.containerd.clone(),
        arguments: vec![
            "--config".to_owned(),
            crate::containerd::configuration_file(layout, node).display().to_string(),
        ],
        namespace: node_namespace(cluster, node),
        stage: Stage::Runtime,
        inputs: Inputs::default(),
    }
}

fn node_addresses(cluster: &Cluster, facts: &Facts, index: usize) -> PerFamily<IpAddr> {
    match cluster.network {
        Network::Host => PerFamily { first: host_address(cluster, facts), second: cluster.second_address },
        Network::Namespaces => cluster.node_addresses(index),
    }
}

/// The proxy shares the agent's identity: to the API server both are the node.
fn nodeproxy(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    let name = format!("nodeproxy-{node}");
    let flags = Flags::new(layout)
        .path("kubeconfig", layout.kubeconfig(node))
        .set("hostname-override", node)
        .set("node-ip", node_addresses(cluster, facts, index))
        .set("cluster-cidr", cluster.ranges.pods)
        .set("cluster-dns", cluster.dns_address())
        .set("cluster-domain", cluster.domain())
        .path("state-dir", layout.node_state(node).join("proxy"))
        .path("runtime-dir", layout.node_runtime(node).join("proxy"))
        .set("healthz-port", cluster.ports().proxy_health)
        .set("metrics-port", crate::metrics_ports::of_proxy(cluster))
        .set("dns-metrics-port", crate::metrics_ports::of_dns(cluster))
        .optional("disable", cluster.networking.disabled_except(Part::Cni))
        .traces(&name);
    ProcessSpec {
        name,
        program: program(&cluster.binaries, "nodeproxy"),
        arguments: flags.list,
        namespace: node_namespace(cluster, node),
        stage: Stage::Agent,
        inputs: Inputs::default(),
    }
}

/// It is the node too. It keeps no spans on disk, for which a thread would wake while there is nothing to serve.
fn gateway(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let node = &cluster.node_names()[index];
    let flags = Flags::new(layout)
        .path("kubeconfig", layout.kubeconfig(node))
        .set("hostname-override", node)
        .set("node-ip", node_addresses(cluster, facts, index))
        .optional("cluster-domain", Some(cluster.domain()).filter(|domain| *domain != DOMAIN))
        .set("healthz-port", cluster.ports().gateway_health);
    // Another CNI plugin may give a pod the address from which the gateway would connect.
    let flags = if cluster.networking.has(Part::Cni) { flags.set("cluster-cidr", cluster.ranges.pods) } else { flags };
    ProcessSpec {
        name: format!("gateway-{node}"),
        program: program(&cluster.binaries, "gateway"),
        arguments: flags.list,
        namespace: node_namespace(cluster, node),
        stage: Stage::Agent,
        inputs: Inputs::default(),
    }
}

fn nodeagent(cluster: &Cluster, layout: &Layout, facts: &Facts, index: usize) -> ProcessSpec {
    let ports = cluster.ports();
    let node = &cluster.node_names()[index];
    let state = layout.node_state(node);
    let own_plugins = layout.state().join("cni/bin").display().to_string();
    // The usual directory is read only on request: Podman and earlier clusters leave their configurations in it.
    let (cni_configurations, cni_binaries, bridge) = match cluster.networking.has(Part::Cni) {
        true => (state.join("cni/net.d"), format!("{own_plugins},{CNI_BINARIES}"), cluster.pod_bridge()),
        false => (CNI_CONFIGURATIONS.into(), format!("{CNI_BINARIES},{own_plugins}"), ""),
    };
    let flags = Flags::new(layout)
        .path("kubeconfig", layout.kubeconfig(node))
        .set("hostname-override", node)
        .set("node-ip", node_addresses(cluster, facts, index))
        .optional("address", cluster.ranges.has(Family::V6).then(|| cluster.any_address()))
        .path("root-dir", state.join("agent"))
        .path("pod-logs-dir", layout.pod_logs())
        .path("runtime-dir", layout.node_runtime(node))
        .path("runtime-root", layout.node_runtime(node).join("runc"))
        .set("container-runtime-endpoint", format!("unix://{}", layout.containerd_socket(node).display()))
        .certificate("tls-cert-file", "tls-private-key-file", node)
        .ca("client-ca-file")
        .set("port", ports.node)
        .set("healthz-port", ports.node_health)
        .set("cluster-dns", cluster.dns_address())
        .set("cluster-domain", cluster.domain())
        .set("cgroup-root", cluster.cgroup_root(node))
        .path("cni-conf-dir", cni_configurations)
        .set("cni-bin-dir", cni_binaries)
        .path("cni-state-dir", state.join("cni/state"))
        .set("cni-bridge", bridge)
        .set("non-masquerade-cidr", cluster.ranges.pods)
        .traces(&agent_process(node));
    ProcessSpec {
        name: agent_process(node),
        program: program(&cluster.binaries, "nodeagent"),
        arguments: flags.list,
        namespace: node_namespace(cluster, node),
        stage: Stage::Agent,
        inputs: Inputs::default(),
    }
}

/// The name of the process that is a node's agent.
pub fn agent_process(node: &str) -> String {
    format!("nodeagent-{node}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Joined, Member};

    #[test]
    fn a_machine_that_joined_runs_the_node_alone() {
        let mut cluster = Cluster::new(0, Network::Host, 1, 0, "/opt/keelson".into());
        cluster.joined = Some(Joined { node: "blue".into(), api: "https://192.0.2.1:6444".into(), members: None });
        let facts = Facts { host_address: IpAddr::from([192, 0, 2, 2]), containerd: "/usr/bin/containerd".into() };
        let all = processes(&cluster, &Layout::new("/tmp/x"), &facts);
        let names: Vec<_> = all.iter().map(|process| process.name.as_str()).collect();
        assert_eq!(names, ["containerd-blue", "nodeproxy-blue", "nodeagent-blue"]);
        assert!(all[2].arguments.contains(&"--node-ip=192.0.2.2".to_owned()));
    }

    #[test]
    fn a_server_that_joined_runs_everything_and_finds_the_store_by_the_members_before_it() {
        let mut cluster = Cluster::new(0, Network::Host, 1, 1, "/opt/keelson".into());
        let member = Member {
            name: "member-1".into(),
            peer_url: "https://192.0.2.1:2479".into(),
            client_url: "https://192.0.2.1:2379".into(),
        };
        let (node, api, members) = ("blue".into(), "https://192.0.2.1:6444".into(), Some(vec![member]));
        cluster.joined = Some(Joined { node, api, members });
        (cluster.open_store, cluster.address) = (true, Some(IpAddr::from([192, 0, 2, 2])));
        let facts = Facts { host_address: IpAddr::from([192, 0, 2, 2]), containerd: "/usr/bin/containerd".into() };
        let all = processes(&cluster, &Layout::new("/tmp/x"), &facts);
        assert_eq!(all[0].name, "raftstore-blue");
        for flag in [
            "--initial-cluster=member-1=https://192.0.2.1:2479,blue=https://192.0.2.2:2479",
            "--initial-cluster-state=existing",
            "--listen-peer-urls=https://0.0.0.0:2479",
            "--listen-client-urls=unix:///tmp/x/run/keelson/blue.sock,https://0.0.0.0:2379",
            "--advertise-client-urls=https://192.0.2.2:2379",
        ] {
            assert!(all[0].arguments.iter().any(|own| own == flag), "{flag}: {:?}", all[0].arguments);
        }
        assert!(all.iter().any(|process| process.is("apiserver")));
    }

    fn plan(network: Network, nodes: u8, members: u8) -> Vec<ProcessSpec> {
        let mut cluster = Cluster::new(3, network, nodes, members, "/opt/keelson".into());
        cluster.extra_flags.insert("nodeagent".into(), vec!["--max-pods=7".into()]);
        let facts = Facts { host_address: IpAddr::from([192, 0, 2, 1]), containerd: "/usr/bin/containerd".into() };
        processes(&cluster, &Layout::new("/tmp/x"), &facts)
    }

    #[test]
    fn every_member_knows_all_and_the_api_server_knows_every_member() {
        let all = plan(Network::Host, 1, 3);
        let names: Vec<_> = all.iter().map(|process| process.name.as_str()).collect();
        assert_eq!(
            names,
            [
                "raftstore-member-1",
                "raftstore-member-2",
                "raftstore-member-3",
                "apiserver",
                "controllers",
                "scheduler",
                "containerd-node-1",
                "nodeproxy-node-1",
                "nodeagent-node-1"
            ]
        );
        for member in &all[..3] {
            let initial = member.arguments.iter().find(|flag| flag.starts_with("--initial-cluster=")).expect("given");
            assert_eq!(initial.matches("https://").count(), 3, "{initial}");
        }
        assert!(
            all[3]
                .arguments
                .iter()
                .any(|flag| flag.starts_with("--etcd-servers=") && flag.matches("https://").count() == 3)
        );
    }

    #[test]
    fn members_that_come_later_join_and_change_nothing_for_those_that_were_there() {
        let facts = Facts { host_address: IpAddr::from([192, 0, 2, 1]), containerd: "/usr/bin/containerd".into() };
        let mut cluster = Cluster::new(3, Network::Host, 1, 1, "/opt/keelson".into());
        let before = processes(&cluster, &Layout::new("/tmp/x"), &facts);
        (cluster.founders, cluster.members) = (Some(1), 3);
        let after = processes(&cluster, &Layout::new("/tmp/x"), &facts);
        assert_eq!(before[0].arguments, after[0].arguments);
        for member in &after[1..3] {
            assert!(member.arguments.iter().any(|flag| flag == "--initial-cluster-state=existing"));
            let initial = member.arguments.iter().find(|flag| flag.starts_with("--initial-cluster=")).expect("given");
            assert_eq!(initial.matches("https://").count(), 3, "{initial}");
        }
    }

    #[test]
    fn parts_that_are_left_to_others_and_the_node_ports_reach_their_components() {
        let facts = Facts { host_address: IpAddr::from([192, 0, 2, 1]), containerd: "/usr/bin/containerd".into() };
        let mut cluster = Cluster::new(0, Network::Host, 1, 1, "/opt/keelson".into());
        cluster.networking.node_ports = Some("80-90".into());
        cluster.networking.disabled = [Part::Cni, Part::Dns].into();
        let all = processes(&cluster, &Layout::new("/tmp/x"), &facts);
        let has = |kind, flag: &str| all.iter().any(|it| it.is(kind) && it.arguments.iter().any(|own| own == flag));
        assert!(has("apiserver", "--service-node-port-range=80-90") && !has("apiserver", "--cluster-dns=10.96.0.10"));
        assert!(has("nodeproxy", "--disable=dns") && has("nodeagent", "--cluster-dns=10.96.0.10"));
        assert!(has("nodeagent", "--cni-bridge=") && has("nodeagent", "--cni-conf-dir=/etc/cni/net.d"));
    }

    #[test]
    fn both_families_reach_the_components_with_the_primary_one_first() {
        let facts = Facts { host_address: IpAddr::from([192, 0, 2, 1]), containerd: "/usr/bin/containerd".into() };
        let mut cluster = Cluster::new(12, Network::Namespaces, 1, 1, "/opt/keelson".into());
        let ranges = serde_json::json!({
            "pods": "fd00:1::/56,10.1.0.0/16", "services": "fd00:2::/112,10.2.0.0/16", "node_mask": 25, "node_mask_ipv6": 64,
        });
        cluster.ranges = serde_json::from_value(ranges).expect("ranges");
        let all = processes(&cluster, &Layout::new("/tmp/x"), &facts);
        for (kind, flag) in [
            ("apiserver", "--bind-address=::"),
            ("apiserver", "--advertise-address=fd00:172:29:12::1"),
            ("apiserver", "--service-cluster-ip-range=fd00:2::/112,10.2.0.0/16"),
            ("controllers", "--node-cidr-mask-size-ipv4=25"),
            ("nodeproxy", "--cluster-dns=fd00:2::a"),
            ("nodeagent", "--node-ip=fd00:172:29:12::10,172.29.12.10"),
            ("nodeagent", "--non-masquerade-cidr=fd00:1::/56,10.1.0.0/16"),
        ] {
            assert!(all.iter().any(|it| it.is(kind) && it.arguments.iter().any(|own| own == flag)), "{kind} {flag}");
        }
    }

    #[test]
    fn nodes_in_namespaces_run_there_with_their_own_addresses_and_flags() {
        let all = plan(Network::Namespaces, 2, 1);
        let agents: Vec<_> = all.iter().filter(|process| process.is("nodeagent")).collect();
        assert_eq!(agents[1].namespace.as_deref(), Some("keelson3-node-2"));
        assert!(agents[1].arguments.contains(&"--node-ip=172.29.3.11".to_owned()));
        assert!(agents.iter().all(|agent| agent.arguments.last().is_some_and(|flag| flag == "--max-pods=7")));
    }
}
