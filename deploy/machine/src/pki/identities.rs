//! The identities of a cluster's components: a table of who they are, in Kubernetes' own names.

use std::net::{IpAddr, Ipv4Addr};

use keelson_terminal::{Error, Result};

use super::{Authority, Pairs, Subject};
use crate::cluster::{Cluster, Layout, Network};
use crate::files;

/// The user of the administrator's kubeconfig.
pub const ADMINISTRATOR: &str = "kubernetes-admin";

/// What the files of a server's own certificates are called, without the extension.
pub fn file_names(cluster: &Cluster) -> Vec<String> {
    table(cluster, &[])
        .into_iter()
        .map(|(name, _)| name)
        .collect()
}

/// Returns the DNS names by which all clients know the API server. Nothing else may have a
/// certificate for one of them.
pub fn api_names(cluster: &Cluster) -> Vec<String> {
    let whole = format!("kubernetes.default.svc.{}", cluster.domain());
    let [local, name, of_namespace, of_services] = [
        "localhost",
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
    ]
    .map(str::to_owned);
    let given = cluster
        .tls_sans
        .iter()
        .filter(|name| name.parse::<IpAddr>().is_err())
        .cloned();
    [local, name, of_namespace, of_services, whole]
        .into_iter()
        .chain(given)
        .collect()
}

/// Makes what is missing: the CA, every component's certificate and the key that signs
/// service-account tokens.
pub fn ensure(layout: &Layout, cluster: &Cluster, host_addresses: &[IpAddr]) -> Result<()> {
    Authority::ensure(layout)?;
    renew(&Pairs::lock(layout)?, cluster, host_addresses, false)?;
    ensure_signing_key(layout)
}

/// Replaces the certificates that are missing or due, or `all`.
pub fn renew(pairs: &Pairs, cluster: &Cluster, host_addresses: &[IpAddr], all: bool) -> Result<()> {
    let authority = Authority::open(pairs)?;
    for (name, subject) in table(cluster, host_addresses) {
        if all || !authority.has_issued(pairs.layout, &name, &subject)? {
            authority.issue(pairs, &name, &subject)?;
        }
    }
    Ok(())
}

fn table(cluster: &Cluster, host_addresses: &[IpAddr]) -> Vec<(String, Subject)> {
    let local = [IpAddr::from(Ipv4Addr::LOCALHOST)];
    let client = |common_name: &str, organization: Option<&str>| Subject {
        common_name: common_name.to_owned(),
        organizations: organization.map(str::to_owned).into_iter().collect(),
        incarnation: cluster.incarnation,
        ..Subject::default()
    };
    let served = |subject: Subject, dns_names: &[String], addresses: &[IpAddr]| Subject {
        dns_names: dns_names.to_vec(),
        addresses: addresses.to_vec(),
        ..subject
    };
    let mut api_addresses = vec![local[0], cluster.ranges.api_address()];
    api_addresses.extend(
        cluster
            .bridge_families()
            .iter()
            .map(|family| cluster.gateway(family).addr()),
    );
    let given: Vec<IpAddr> = cluster
        .tls_sans
        .iter()
        .filter_map(|name| name.parse().ok())
        .collect();
    for address in host_addresses
        .iter()
        .chain(&cluster.advertise_address)
        .chain(&cluster.virtual_ip)
        .chain(&given)
    {
        if !api_addresses.contains(address) {
            api_addresses.push(*address);
        }
    }
    let here = ["localhost".to_owned()];
    let mut store_addresses = local.to_vec();
    if cluster.open_store {
        store_addresses.extend(host_addresses.iter().chain(&cluster.advertise_address));
    }
    let mut table = vec![
        (
            "admin".to_owned(),
            Subject {
                incarnation: 0,
                ..client(ADMINISTRATOR, Some("system:masters"))
            },
        ),
        (
            "operator".to_owned(),
            client("keelson:operator", Some("system:masters")),
        ),
        (
            "apiserver".to_owned(),
            served(
                client("keelson:apiserver", Some("keelson:apiservers")),
                &api_names(cluster),
                &api_addresses,
            ),
        ),
        // Extension API servers believe of users what the owner of this one says.
        ("front-proxy".to_owned(), client("front-proxy-client", None)),
        (
            "controllers".to_owned(),
            served(
                client("system:kube-controller-manager", None),
                &here,
                &local,
            ),
        ),
        (
            "scheduler".to_owned(),
            served(client("system:kube-scheduler", None), &here, &local),
        ),
        (
            "raftstore".to_owned(),
            served(client("keelson:raftstore", None), &here, &store_addresses),
        ),
    ];
    for (index, node) in cluster.node_names().into_iter().enumerate() {
        let mut addresses = local.to_vec();
        match cluster.network {
            Network::Host => addresses.extend_from_slice(host_addresses),
            Network::Namespaces => addresses.extend(cluster.node_addresses(index).iter()),
        }
        let subject = client(&format!("system:node:{node}"), Some("system:nodes"));
        table.push((
            node.clone(),
            served(subject, std::slice::from_ref(&node), &addresses),
        ));
    }
    table
}

/// The key pair of service-account tokens (ECDSA P-256): `sa.key` signs, `sa.pub` verifies.
fn ensure_signing_key(layout: &Layout) -> Result<()> {
    let (private, public) = (layout.pki_file("sa", "key"), layout.pki_file("sa", "pub"));
    if files::exists(&private)? && files::exists(&public)? {
        return Ok(());
    }
    let failed = |error| Error::tried("make the service accounts' signing key", error);
    if !files::exists(&private)? {
        files::write(
            &private,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(failed)?
                .serialize_pem()
                .as_bytes(),
            0o600,
        )?;
    }
    let key = rcgen::KeyPair::from_pem(&files::text(&private)?).map_err(failed)?;
    files::write(&public, key.public_key_pem().as_bytes(), 0o644)
}
