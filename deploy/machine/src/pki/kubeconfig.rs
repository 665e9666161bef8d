//! kubeconfig files: for people with keys inside, for components with the paths of keys.

use std::net::Ipv4Addr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_process::identity::TlsFiles;
use keelson_terminal::Result;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Layout, Network, Server, url};
use crate::files;

/// Writes the kubeconfig `<name>.kubeconfig` of an identity for the API server at `server`. With
/// `embedded` it holds the keys, so that a person can carry it elsewhere.
pub fn write(layout: &Layout, name: &str, server: &str, embedded: bool) -> Result<()> {
    let TlsFiles {
        ca,
        certificate,
        key,
    } = layout.identity(name);
    let text = if embedded {
        let (ca, certificate, key) = (
            files::read(&ca)?,
            files::read(&certificate)?,
            files::read(&key)?,
        );
        with_keys(
            name,
            vec![json!({ "server": server })],
            &ca,
            &certificate,
            &key,
        )
    } else {
        let user = json!({ "client-certificate": certificate, "client-key": key });
        document(
            name,
            vec![json!({ "server": server, "certificate-authority": ca })],
            user,
        )
    };
    files::write(&layout.kubeconfig(name), text.as_bytes(), 0o600)
}

/// Writes the kubeconfigs of this machine's components, which follow their changes.
pub fn write_for_components(layout: &Layout, cluster: &Cluster, others: &[Server]) -> Result<()> {
    let addresses = grpc_addresses(cluster, others).join(",");
    let bridge = url(cluster.api_on_bridge(), cluster.ports().api_grpc);
    let of_nodes = if cluster.network == Network::Host || cluster.is_trial {
        &addresses
    } else {
        &bridge
    };
    cluster
        .node_names()
        .iter()
        .try_for_each(|node| write(layout, node, of_nodes, false))?;
    let mut control = ["controllers", "scheduler"]
        .into_iter()
        .filter(|_| cluster.is_server());
    control.try_for_each(|component| write(layout, component, &addresses, false))
}

/// Returns the gRPC URLs of all API servers, starting with the one that this machine prefers.
pub fn grpc_addresses(cluster: &Cluster, others: &[Server]) -> Vec<String> {
    let mut addresses: Vec<String> = others
        .iter()
        .map(|server| url(server.address, server.ports().api_grpc))
        .collect();
    if cluster.is_server() {
        addresses.insert(0, url(Ipv4Addr::LOCALHOST.into(), cluster.ports().api_grpc));
    } else if addresses.is_empty() {
        addresses.extend(cluster.joined.iter().map(|joined| joined.api.clone()));
    } else {
        // Workers spread over the servers, by their names.
        addresses.rotate_left(
            cluster
                .node_names()
                .concat()
                .bytes()
                .map(usize::from)
                .sum::<usize>()
                % others.len(),
        );
    }
    addresses
}

pub fn with_keys(
    name: &str,
    clusters: Vec<Value>,
    ca: &[u8],
    certificate: &[u8],
    key: &[u8],
) -> String {
    let user = json!({ "client-certificate-data": STANDARD.encode(certificate), "client-key-data": STANDARD.encode(key) });
    document(name, with_ca(clusters, ca), user)
}

pub fn with_ca(mut clusters: Vec<Value>, ca: &[u8]) -> Vec<Value> {
    for cluster in &mut clusters {
        cluster["certificate-authority-data"] = STANDARD.encode(ca).into();
    }
    clusters
}

/// With a context for each cluster entry; the first is the current one.
pub fn document(name: &str, clusters: Vec<Value>, user: Value) -> String {
    let entries = clusters.into_iter().zip(1..).map(|(cluster, number)| {
        let title = if number == 1 { "keelson".to_owned() } else { format!("keelson-{number}") };
        let context = json!({ "name": format!("{name}@{title}"), "context": { "cluster": title, "user": name } });
        (json!({ "name": title, "cluster": cluster }), context)
    });
    let (clusters, contexts): (Vec<Value>, Vec<Value>) = entries.unzip();
    let configuration: Value = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": clusters,
        "users": [{ "name": name, "user": user }],
        "contexts": contexts,
        "current-context": format!("{name}@keelson"),
    });
    serde_yaml_ng::to_string(&configuration).expect("a kubeconfig is always YAML")
}
