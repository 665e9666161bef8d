//! The CNI configuration that the agent writes once it knows its pod CIDR, on a node that has none.

use std::io;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use keelson_files::Durable;
use keelson_files::damage::{Failure, examine};
use nodeagent_host::network::{self, OWN_CONFIGURATION};
use serde_json::{Value, json};

/// Where the CNI configuration belongs.
#[derive(Clone, Debug)]
pub struct Network {
    pub cni_conf_dir: PathBuf,
    pub bridge: String,
    /// Where the addresses that are given out are written down.
    pub addresses: PathBuf,
    /// The addresses of all pods of the cluster.
    pub pods: IpNet,
}

/// A bridge of the node's own and addresses from its pod CIDR. What is given out is written down in
/// `network.addresses`: nodes that share a machine must not share that directory, or one would go
/// on where another left off, and give out again what has just been freed. Pods see each other by
/// their own addresses, whatever node they are on. A node may get another subnet: then the bridge
/// takes the new gateway's address instead of the old one.
fn document(network: &Network, pods: &[IpNet], subnets: &[IpNet], mtu: Option<u32>) -> Value {
    let default_route =
        |subnet: &IpNet| json!({"dst": if subnet.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" }});
    let mut document = json!({
        "cniVersion": "1.0.0",
        "name": "bridge",
        "plugins": [{
            "type": "bridge",
            "bridge": network.bridge,
            "isGateway": true,
            "forceAddress": true,
            // A pod may reach itself by the address of its Service, or by a port of the node.
            "hairpinMode": true,
            "capabilities": {"portMappings": true, "ips": true},
            "ipMasq": true,
            "masqueradeExcept": pods,
            "ipam": {
                "type": "host-local",
                "dataDir": network.addresses,
                "ranges": subnets.iter().map(range_set).collect::<Value>(),
                "routes": subnets.iter().map(default_route).collect::<Value>(),
            },
        }],
    });
    if let Some(mtu) = mtu {
        document["plugins"][0]["mtu"] = mtu.into();
    }
    document
}

/// The last address of an IPv6 subnet is the tunnel's.
fn range_set(subnet: &IpNet) -> Value {
    match subnet {
        IpNet::V4(_) => json!([{"subnet": subnet}]),
        IpNet::V6(six) => json!([{"subnet": subnet, "rangeEnd": six.hosts().nth_back(1)}]),
    }
}

/// Which configuration is in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Somebody else's: its plugins know where pods have their addresses.
    Foreign,
    /// Ours, as it was.
    Kept,
    /// Ours, written just now.
    Written(PathBuf),
}

/// Writes the configuration unless somebody else's is in force. `pods` has the cluster's range of
/// each family, and `subnets` the node's. `mtu` is that of the pods' interfaces, where it is known.
pub(crate) fn keep(
    network: &Network,
    pods: &[IpNet],
    subnets: &[IpNet],
    mtu: Option<u32>,
) -> io::Result<Outcome> {
    let directory = &network.cni_conf_dir;
    Durable.create_directory(directory, 0o755)?;
    let path = directory.join(OWN_CONFIGURATION);
    if network::has_foreign_configuration(directory)? {
        return Ok(Outcome::Foreign);
    }
    let present = read(&path).ok();
    let wanted = with_chained_plugins(document(network, pods, subnets, mtu), present.as_ref());
    // An installer formats the file in its own way, and edits it again whenever it is written.
    if present.as_ref() == Some(&wanted) {
        return Ok(Outcome::Kept);
    }
    Durable.write(&path, &serde_json::to_vec_pretty(&wanted)?, 0o644)?;
    Ok(Outcome::Written(path))
}

/// The installers of Istio and Linkerd add their plugins to the node's file. Of such a chain, only
/// the bridge is the agent's.
fn with_chained_plugins(own: Value, present: Option<&Value>) -> Value {
    let Some(mut chain) = present.cloned() else {
        return own;
    };
    let plugins = chain
        .get_mut("plugins")
        .and_then(Value::as_array_mut)
        .filter(|plugins| plugins.len() > 1);
    let Some(bridge) = plugins
        .into_iter()
        .flatten()
        .find(|plugin| plugin["type"] == "bridge")
    else {
        return own;
    };
    *bridge = own["plugins"][0].clone();
    chain
}

/// An installer may have edited it in place.
fn read(path: &Path) -> io::Result<Value> {
    Ok(serde_json::from_slice(&keelson_files::read_editable(
        path,
    )?)?)
}

/// Pods start before the configuration is compared with the Node, and must not be attached by a
/// damaged one.
pub(crate) fn discard_if_damaged(directory: &Path) -> io::Result<()> {
    let path = directory.join(OWN_CONFIGURATION);
    match examine(|| read(&path)) {
        Err(Failure::Damaged(_)) => Durable.remove(&path),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network_in(directory: &tempfile::TempDir) -> Network {
        Network {
            cni_conf_dir: directory.path().to_owned(),
            bridge: "cnio0".to_owned(),
            addresses: PathBuf::from("/node/addresses"),
            pods: "10.244.0.0/16".parse().expect("a network"),
        }
    }

    #[test]
    fn a_chained_plugin_stays_when_the_bridge_changes() {
        let directory = tempfile::tempdir().expect("a directory");
        let (network, subnet) = (
            network_in(&directory),
            "10.244.1.0/24".parse().expect("a network"),
        );
        let Ok(Outcome::Written(path)) = keep(&network, &[network.pods], &[subnet], None) else {
            panic!("not written")
        };
        let read = || read(&path).expect("read");
        let (mut chain, mesh) = (read(), json!({"type": "mesh", "level": "info"}));
        chain["plugins"]
            .as_array_mut()
            .expect("a list")
            .push(mesh.clone());
        std::fs::write(&path, chain.to_string()).expect("written");

        discard_if_damaged(directory.path()).expect("examined");
        assert_eq!(
            keep(&network, &[network.pods], &[subnet], None).expect("unchanged"),
            Outcome::Kept
        );
        assert!(matches!(
            keep(&network, &[network.pods], &[subnet], Some(1450)),
            Ok(Outcome::Written(_))
        ));
        assert_eq!(
            (&read()["plugins"][0]["mtu"], &read()["plugins"][1]),
            (&json!(1450), &mesh)
        );

        for broken in ["{", "[]", r#"{"plugins": [1, 2]}"#] {
            std::fs::write(&path, broken).expect("written");
            keep(&network, &[network.pods], &[subnet], None).expect("written again");
            assert_eq!(read(), document(&network, &[network.pods], &[subnet], None));
        }
    }

    #[test]
    fn it_is_written_once_and_never_beside_another() {
        let directory = tempfile::tempdir().expect("a directory");
        let network = network_in(&directory);
        let [first, second] =
            ["10.244.1.0/24", "10.244.2.0/24"].map(|text| text.parse().expect("a network"));
        let Ok(Outcome::Written(path)) = keep(&network, &[network.pods], &[first], None) else {
            panic!("not written")
        };
        let text = std::fs::read_to_string(path).expect("readable");
        assert!(
            text.contains("10.244.1.0/24") && text.contains("/node/addresses"),
            "{text}"
        );
        assert_eq!(
            keep(&network, &[network.pods], &[first], None).expect("unchanged"),
            Outcome::Kept
        );
        assert!(matches!(
            keep(&network, &[network.pods], &[second], None),
            Ok(Outcome::Written(_))
        ));
        assert!(matches!(
            keep(&network, &[network.pods], &[second], Some(1450)),
            Ok(Outcome::Written(_))
        ));

        let both = [first, "fd00:0:0:1::/64".parse().expect("a network")];
        let ipam = &document(&network, &[], &both, None)["plugins"][0]["ipam"];
        assert_eq!(
            ipam["routes"],
            json!([{"dst": "0.0.0.0/0"}, {"dst": "::/0"}])
        );
        assert_eq!(
            ipam["ranges"][1],
            json!([{"subnet": both[1], "rangeEnd": "fd00::1:ffff:ffff:ffff:fffe"}])
        );

        std::fs::write(directory.path().join("87-podman.conflist"), "{}").expect("written");
        assert!(
            matches!(
                keep(&network, &[network.pods], &[first], None),
                Ok(Outcome::Written(_))
            ),
            "a later file is not in force"
        );

        let other = tempfile::tempdir().expect("a directory");
        std::fs::write(other.path().join("05-mine.conf"), "{}").expect("written");
        let network = Network {
            cni_conf_dir: other.path().to_owned(),
            ..network
        };
        assert_eq!(
            keep(&network, &[network.pods], &[first], None).expect("left alone"),
            Outcome::Foreign
        );
    }
}
