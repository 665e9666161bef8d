//! The settings with which a machine runs, as rows to show and as digests to compare with other
//! machines.

use std::collections::BTreeMap;

use keelson_formats::family::Family;
use keelson_machine::cluster::networking::DEFAULT_NODE_PORTS;
use keelson_machine::cluster::{Cluster, Network, PerFamily};
use sha2::{Digest, Sha256};

use crate::file::COMPONENTS;
use crate::shared::OF_ONE_MACHINE;

/// A setting's key, its value, and the origin to show if the configuration file does not have it.
pub type Row = (String, String, &'static str);

/// A digest of each setting in force, by its key.
pub type Fingerprints = BTreeMap<String, String>;

/// Covers the settings that machines usually have in common. A file counts by its content.
pub fn fingerprints(cluster: &Cluster) -> Fingerprints {
    let mut digests = BTreeMap::<String, Sha256>::new();
    for (key, value, _) in in_force(cluster) {
        let (section, name) = key.split_once('.').unwrap_or((&key, ""));
        let is_common = COMPONENTS.contains(&section)
            || ["proxy", "disable", "service-node-port-range"].contains(&section);
        if is_common && !OF_ONE_MACHINE.contains(&name) && name != "register-with-taints" {
            let content = cluster
                .settings
                .as_ref()
                .and_then(|it| it.digests.get(&format!("--{name}={value}")));
            digests
                .entry(key)
                .or_default()
                .update(format!("{}\n", content.unwrap_or(&value)));
        }
    }
    digests
        .into_iter()
        .map(|(key, digest)| (key, hex::encode(&digest.finalize()[..8])))
        .collect()
}

pub fn in_force(cluster: &Cluster) -> Vec<Row> {
    const STORED: &str = "default, or a flag of up or join";
    const EARLIER: &str = "the configuration at the last up";
    let own = [
        ("node-name", Some(cluster.machine_name())),
        ("nodes", Some(cluster.nodes.to_string())),
        ("members", Some(cluster.members.to_string())),
        (
            "network",
            Some(
                if cluster.network == Network::Host {
                    "host"
                } else {
                    "namespaces"
                }
                .to_owned(),
            ),
        ),
        (
            "node-ip",
            cluster.address.map(|first| {
                PerFamily {
                    first,
                    second: cluster.second_address,
                }
                .to_string()
            }),
        ),
        (
            "advertise-address",
            cluster
                .advertise_address
                .or(cluster.address)
                .map(|address| address.to_string()),
        ),
        (
            "virtual-ip",
            cluster.virtual_ip.map(|address| address.to_string()),
        ),
        ("cluster-cidr", Some(cluster.ranges.pods.to_string())),
        (
            "node-cidr-mask-size",
            cluster.ranges.mask(Family::V4).map(|mask| mask.to_string()),
        ),
        (
            "node-cidr-mask-size-ipv6",
            cluster.ranges.mask(Family::V6).map(|mask| mask.to_string()),
        ),
        ("service-cidr", Some(cluster.ranges.services.to_string())),
        (
            "service-node-port-range",
            Some(
                cluster
                    .networking
                    .node_ports
                    .as_deref()
                    .unwrap_or(DEFAULT_NODE_PORTS)
                    .to_owned(),
            ),
        ),
        ("disable", Some(cluster.networking.disabled_parts())),
        (
            "autonomous",
            cluster.is_autonomous().then(|| true.to_string()),
        ),
        (
            "encrypt-network",
            cluster
                .networking
                .encryption
                .map(|encryption| encryption.enabled.to_string()),
        ),
        ("cluster-dns", Some(cluster.dns_address().to_string())),
        ("cluster-domain", Some(cluster.domain().to_owned())),
        ("binaries", Some(cluster.binaries.display().to_string())),
    ];
    let mut rows: Vec<Row> = own
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?, STORED)))
        .collect();
    rows.extend(
        cluster
            .tls_sans
            .iter()
            .map(|name| ("tls-san".to_owned(), name.clone(), STORED)),
    );
    let given = cluster
        .settings
        .as_ref()
        .map_or(&cluster.extra_flags, |settings| &settings.given);
    for (component, flags) in &cluster.extra_flags {
        for flag in flags {
            let (name, value) = flag
                .trim_start_matches('-')
                .split_once('=')
                .unwrap_or((flag.trim_start_matches('-'), "true"));
            let is_given = given.get(component).is_some_and(|own| own.contains(flag));
            rows.push((
                format!("{component}.{name}"),
                value.to_owned(),
                if is_given { "--flag" } else { EARLIER },
            ));
        }
    }
    let Some(settings) = &cluster.settings else {
        return rows;
    };
    rows.extend(
        settings
            .labels
            .iter()
            .map(|(key, value)| (format!("node-labels.{key}"), value.clone(), EARLIER)),
    );
    for (variable, value) in &settings.environment {
        match variable.as_str() {
            "NO_PROXY" => rows.extend(
                value
                    .split(',')
                    .map(|name| ("proxy.no-proxy".to_owned(), name.to_owned(), "default")),
            ),
            _ => rows.push((
                format!(
                    "proxy.{}",
                    variable.trim_end_matches("_PROXY").to_lowercase()
                ),
                value.clone(),
                EARLIER,
            )),
        }
    }
    rows
}
