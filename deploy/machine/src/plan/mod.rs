//! Which processes a cluster consists of on this machine, and with which arguments: a pure function
//! of the cluster.

pub mod containerd;
mod control_plane;
mod flags;
pub mod gateway;
mod metrics_ports;
mod node;
mod process;

use keelson_terminal::{Error, Result};
pub use process::{
    Facts, ProcessSpec, Stage, agent_process, api_address, host_address, host_addresses,
};

use crate::cluster::{Cluster, Layout};

/// Every process of the cluster, in the order in which they are started.
pub fn processes(cluster: &Cluster, layout: &Layout, facts: &Facts) -> Vec<ProcessSpec> {
    let mut all = possible_processes(cluster, layout, facts);
    all.retain(|process| !process.is("gateway") || gateway::runs_on(cluster, process.owner()));
    all.retain(|process| !process.is(keelson_mesh::PROCESS) || cluster.networking.is_encrypted());
    all
}

/// Also the gateways and tunnels that are switched off.
pub fn possible_processes(cluster: &Cluster, layout: &Layout, facts: &Facts) -> Vec<ProcessSpec> {
    let mut all: Vec<ProcessSpec> = (0..cluster.members)
        .map(|index| control_plane::store(cluster, layout, index))
        .collect();
    if cluster.is_trial {
        let mut server = control_plane::apiserver(cluster, layout, facts);
        let given = cluster.extra_flags.get("apiserver").into_iter().flatten();
        server
            .arguments
            .extend(given.filter(|flag| takes_flag(flag)).cloned());
        let isolated = |process| ProcessSpec {
            namespace: Some(cluster.trial_namespace()),
            ..process
        };
        return all.into_iter().chain([server]).map(isolated).collect();
    }
    if cluster.is_server() {
        all.push(control_plane::apiserver(cluster, layout, facts));
        all.push(control_plane::controllers(cluster, layout));
        all.push(control_plane::scheduler(cluster, layout));
    }
    for index in 0..usize::from(cluster.nodes) {
        all.push(node::containerd(cluster, layout, facts, index));
        all.extend(
            cluster
                .networking
                .encryption
                .map(|_| node::tunnel(cluster, layout, facts, index)),
        );
        all.push(node::nodeproxy(cluster, layout, facts, index));
        all.push(node::nodeagent(cluster, layout, facts, index));
        all.push(node::gateway(cluster, layout, facts, index));
    }
    for process in &mut all {
        let own = cluster
            .extra_flags
            .get(&process.name)
            .or_else(|| cluster.extra_flags.get(process.kind()));
        process.arguments.extend(own.into_iter().flatten().cloned());
        if let Some(settings) = &cluster.settings {
            process.inputs.digests = process
                .arguments
                .iter()
                .filter_map(|flag| settings.digests.get(flag))
                .cloned()
                .collect();
            if process.is("nodeagent") {
                process.inputs.environment = settings.environment.clone();
            }
        }
    }
    all
}

/// The process of this name, or all of this kind.
pub fn named<'a>(processes: &'a [ProcessSpec], component: &str) -> Result<Vec<&'a ProcessSpec>> {
    let named: Vec<&ProcessSpec> = processes
        .iter()
        .filter(|process| process.is(component))
        .collect();
    if named.is_empty() {
        let names: Vec<&str> = processes
            .iter()
            .map(|process| process.name.as_str())
            .collect();
        return Err(
            Error::new(format!("this machine has no component {component}")).hint(format!(
                "name one of {}, or all of a kind, such as nodeagent",
                names.join(", ")
            )),
        );
    }
    Ok(named)
}

/// Returns true if a trial restore takes this user flag. A trial takes only what it needs to read
/// Secrets, since other flags may name the files of the real cluster.
pub fn takes_flag(flag: &str) -> bool {
    flag.starts_with("--encryption-provider-config")
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::cluster::{Joined, Member, Network, Part};

    fn planned(cluster: &Cluster) -> Vec<ProcessSpec> {
        let facts = Facts {
            host_address: IpAddr::from([192, 0, 2, 2]),
            containerd: "/usr/bin/containerd".into(),
        };
        processes(cluster, &Layout::new("/tmp/x"), &facts)
    }

    #[test]
    fn a_machine_that_joined_runs_the_node_alone() {
        let mut cluster = Cluster::new(0, Network::Host, 1, 0, "/opt/keelson".into());
        cluster.joined = Some(Joined {
            node: "blue".into(),
            api: "https://192.0.2.1:6444".into(),
            members: None,
        });
        let all = planned(&cluster);
        let names: Vec<_> = all.iter().map(|process| process.name.as_str()).collect();
        assert_eq!(
            names,
            [
                "containerd-blue",
                "nodeproxy-blue",
                "nodeagent-blue",
                "gateway-blue"
            ]
        );
        assert!(all[2].arguments.contains(&"--node-ip=192.0.2.2".to_owned()));
        assert!(
            all[2]
                .arguments
                .contains(&"--standard-paths-root=/tmp/x".to_owned())
        );
    }

    #[test]
    fn a_server_that_joined_runs_everything_and_finds_the_store_by_the_members_before_it() {
        let mut cluster = Cluster::new(0, Network::Host, 1, 1, "/opt/keelson".into());
        let member = Member {
            name: "member-1".into(),
            peer_url: "https://192.0.2.1:2479".into(),
            client_url: "https://192.0.2.1:2379".into(),
        };
        let (node, api, members) = (
            "blue".into(),
            "https://192.0.2.1:6444".into(),
            Some(vec![member]),
        );
        cluster.joined = Some(Joined { node, api, members });
        (cluster.open_store, cluster.address) = (true, Some(IpAddr::from([192, 0, 2, 2])));
        let all = planned(&cluster);
        assert_eq!(all[0].name, "raftstore-blue");
        for flag in [
            "--initial-cluster=member-1=https://192.0.2.1:2479,blue=https://192.0.2.2:2479",
            "--initial-cluster-state=existing",
            "--listen-peer-urls=https://0.0.0.0:2479",
            "--listen-client-urls=unix:///tmp/x/run/keelson/blue.sock,https://0.0.0.0:2379",
            "--advertise-client-urls=https://192.0.2.2:2379",
        ] {
            assert!(
                all[0].arguments.iter().any(|own| own == flag),
                "{flag}: {:?}",
                all[0].arguments
            );
        }
        assert!(all.iter().any(|process| process.is("apiserver")));
    }

    fn plan(network: Network, nodes: u8, members: u8) -> Vec<ProcessSpec> {
        let mut cluster = Cluster::new(3, network, nodes, members, "/opt/keelson".into());
        cluster
            .extra_flags
            .insert("nodeagent".into(), vec!["--max-pods=7".into()]);
        planned(&cluster)
    }

    #[test]
    fn every_member_knows_all_and_the_api_server_knows_every_member() {
        let all = plan(Network::Host, 1, 3);
        let names: Vec<_> = all.iter().map(|process| process.name.as_str()).collect();
        assert_eq!(
            names[..3],
            [
                "raftstore-member-1",
                "raftstore-member-2",
                "raftstore-member-3"
            ]
        );
        assert_eq!(names[3..6], ["apiserver", "controllers", "scheduler"]);
        assert_eq!(
            names[6..],
            [
                "containerd-node-1",
                "nodeproxy-node-1",
                "nodeagent-node-1",
                "gateway-node-1"
            ]
        );
        for member in &all[..3] {
            let initial = member
                .arguments
                .iter()
                .find(|flag| flag.starts_with("--initial-cluster="))
                .expect("given");
            assert_eq!(initial.matches("https://").count(), 3, "{initial}");
        }
        let names_all = |flag: &String| {
            flag.starts_with("--etcd-servers=") && flag.matches("https://").count() == 3
        };
        assert!(all[3].arguments.iter().any(names_all));
    }

    #[test]
    fn members_that_come_later_join_and_change_nothing_for_those_that_were_there() {
        let mut cluster = Cluster::new(3, Network::Host, 1, 1, "/opt/keelson".into());
        let before = planned(&cluster);
        (cluster.founders, cluster.members) = (Some(1), 3);
        let after = planned(&cluster);
        assert_eq!(before[0].arguments, after[0].arguments);
        for member in &after[1..3] {
            assert!(
                member
                    .arguments
                    .iter()
                    .any(|flag| flag == "--initial-cluster-state=existing")
            );
            let initial = member
                .arguments
                .iter()
                .find(|flag| flag.starts_with("--initial-cluster="))
                .expect("given");
            assert_eq!(initial.matches("https://").count(), 3, "{initial}");
        }
    }

    #[test]
    fn parts_that_are_left_to_others_and_the_node_ports_reach_their_components() {
        let mut cluster = Cluster::new(0, Network::Host, 1, 1, "/opt/keelson".into());
        cluster.networking.node_ports = Some("80-90".into());
        cluster.networking.disabled = [Part::Cni, Part::Dns].into();
        let all = planned(&cluster);
        let has = |kind, flag: &str| {
            all.iter()
                .any(|it| it.is(kind) && it.arguments.iter().any(|own| own == flag))
        };
        assert!(
            has("apiserver", "--service-node-port-range=80-90")
                && !has("apiserver", "--cluster-dns=10.96.0.10")
        );
        assert!(has("nodeproxy", "--disable=dns") && has("nodeagent", "--cluster-dns=10.96.0.10"));
        assert!(
            has("nodeagent", "--cni-bridge=") && has("nodeagent", "--cni-conf-dir=/etc/cni/net.d")
        );
    }

    #[test]
    fn both_families_reach_the_components_with_the_primary_one_first() {
        let mut cluster = Cluster::new(12, Network::Namespaces, 1, 1, "/opt/keelson".into());
        let ranges = serde_json::json!({
            "pods": "fd00:1::/56,10.1.0.0/16", "services": "fd00:2::/112,10.2.0.0/16", "node_mask": 25, "node_mask_ipv6": 64,
        });
        cluster.ranges = serde_json::from_value(ranges).expect("ranges");
        let all = planned(&cluster);
        for (kind, flag) in [
            ("apiserver", "--bind-address=::"),
            ("apiserver", "--advertise-address=fd00:172:29:12::1"),
            (
                "apiserver",
                "--service-cluster-ip-range=fd00:2::/112,10.2.0.0/16",
            ),
            ("controllers", "--node-cidr-mask-size-ipv4=25"),
            ("nodeproxy", "--cluster-dns=fd00:2::a"),
            ("nodeagent", "--node-ip=fd00:172:29:12::10,172.29.12.10"),
            ("nodeagent", "--non-masquerade-cidr=fd00:1::/56,10.1.0.0/16"),
        ] {
            assert!(
                all.iter()
                    .any(|it| it.is(kind) && it.arguments.iter().any(|own| own == flag)),
                "{kind} {flag}"
            );
        }
    }

    #[test]
    fn nodes_in_namespaces_run_there_with_their_own_addresses_and_flags() {
        let all = plan(Network::Namespaces, 2, 1);
        let agents: Vec<_> = all
            .iter()
            .filter(|process| process.is("nodeagent"))
            .collect();
        assert_eq!(agents[1].namespace.as_deref(), Some("keelson3-node-2"));
        assert!(
            agents[1]
                .arguments
                .contains(&"--node-ip=172.29.3.11".to_owned())
        );
        assert!(
            !agents[0]
                .arguments
                .concat()
                .contains("--standard-paths-root")
        );
        assert!(agents.iter().all(|agent| {
            agent
                .arguments
                .last()
                .is_some_and(|flag| flag == "--max-pods=7")
        }));
    }

    #[test]
    fn a_witness_runs_its_member_alone_and_only_its_settings_have_the_new_format() {
        let root = tempfile::tempdir().expect("a directory");
        let stored_format = |cluster: &Cluster| {
            let layout = Layout::new(root.path());
            cluster
                .save(&layout)
                .and_then(|()| Cluster::demand(&layout))
                .expect("it is stored")
                .format
        };
        let mut cluster = Cluster::new(0, Network::Host, 0, 1, "/opt/keelson".into());
        cluster.joined = Some(Joined {
            node: "far".into(),
            api: String::new(),
            members: Some(Vec::new()),
        });
        assert_eq!(stored_format(&cluster), 1);
        cluster.incarnation = 9;
        assert_eq!(stored_format(&cluster), 4);
        cluster.is_witness = true;
        assert_eq!(stored_format(&cluster), 5);
        let [member] = &planned(&cluster)[..] else {
            panic!("a witness has one process")
        };
        assert_eq!(member.name, "raftstore-far");
        assert!(member.arguments.contains(&"--witness=true".to_owned()));
    }
}
