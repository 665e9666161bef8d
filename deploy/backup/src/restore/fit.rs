//! Fits the cluster of a backup to the machine on which it is restored, as its only server.

use keelson_machine::cluster::{Cluster, Layout, Network, servers};
use keelson_machine::{files, host};
use keelson_terminal::{Error, Result, say};

/// `draft` has the backup's files.
pub fn fit(
    layout: &Layout,
    draft: &Layout,
    cluster: &mut Cluster,
    name: Option<&String>,
    addresses: &host::Addresses,
) -> Result<()> {
    let before = cluster.clone();
    (
        cluster.founders,
        cluster.recovering,
        cluster.recovering_store,
    ) = (Some(1), None, None);
    if let Some(joined) = &mut cluster.joined {
        joined.members = Some(Vec::new());
    }
    if let Some(name) = name
        .cloned()
        .or_else(|| former_name(layout, cluster))
        .filter(|name| !cluster.node_names().contains(name))
    {
        rename(cluster, name)?;
        cluster.rename_flags(&before);
    }
    if !cluster.address.is_some_and(host::is_here) {
        // Workers behind NAT would be sent to this machine's private address, and could not be
        // called back from there.
        let must_be_given =
            cluster.networking.is_encrypted() && addresses.advertise_address.is_none();
        if let Some(public) = cluster.advertise_address.filter(|_| must_be_given) {
            return Err(Error::new(format!(
                "other sites reached the backup's server at {public}, and this is another machine"
            ))
            .hint("say at which address they reach this one, also if it is the same: --advertise-address ADDRESS"));
        }
        (
            cluster.address,
            cluster.address_is_given,
            cluster.advertise_address,
        ) = (None, false, None);
    }
    if !cluster.second_address.is_some_and(host::is_here) {
        (cluster.second_address, cluster.second_address_is_given) = (None, false);
    }
    // With its cable unplugged, the machine of the backup could not hold the address either, and
    // keeps it.
    let unholdable = cluster.virtual_ip.filter(|address| {
        cluster.address.is_none() && keelson_virtual_ip::check(*address).is_err()
    });
    cluster.virtual_ip = cluster.virtual_ip.filter(|_| unholdable.is_none());
    // The address is not chosen by the way to servers that are lost.
    servers::replace(draft, &[], 0)?;
    addresses.give(draft, cluster)?;
    if let Some(address) = unholdable.filter(|_| cluster.virtual_ip.is_none()) {
        say!(
            "The virtual IP {address} is in no subnet of this machine, so the API has none. To set one: keelson up --virtual-ip ADDRESS"
        );
    }
    if let (Some(then), Some(now)) = (
        before.address,
        cluster.address.filter(|now| Some(*now) != before.address),
    ) {
        say!("The server had the address {then}, and has {now} now.");
    }
    Ok(())
}

/// A machine that was a node stays that node, since its volumes are found by the name.
fn former_name(layout: &Layout, cluster: &Cluster) -> Option<String> {
    let mut names = files::names(&layout.state().join("nodes"));
    names.retain(|name| layout.node_state(name).join("agent").is_dir());
    let is_only_one = names.len() == 1 && cluster.nodes == 1 && cluster.network == Network::Host;
    names.pop().filter(|_| is_only_one)
}

fn rename(cluster: &mut Cluster, name: String) -> Result<()> {
    if cluster.nodes > 1 {
        return Err(Error::new("the backup is of a machine with several nodes")
            .hint("leave --node-name out"));
    }
    say!(
        "This machine is the node {name}. The backup's server, {}, can join again under its name.",
        cluster.node_names()[0]
    );
    cluster.members = 1;
    match &mut cluster.joined {
        Some(joined) => joined.node = name,
        None => cluster.node_name = Some(name).filter(|name| name != "node-1"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::networking::Encryption;

    use super::*;

    #[test]
    fn the_public_address_of_a_server_of_sites_is_not_dropped_unasked() {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, mut cluster) = (
            Layout::new(root.path()),
            Cluster::new(0, Network::Host, 1, 1, "/".into()),
        );
        (cluster.address, cluster.advertise_address) = (
            Some([203, 0, 113, 5].into()),
            Some([203, 0, 113, 10].into()),
        );
        cluster.networking.encryption = Some(Encryption {
            revision: 1,
            enabled: true,
        });
        let error = fit(
            &layout,
            &layout,
            &mut cluster,
            None,
            &host::Addresses::default(),
        )
        .expect_err("it has to be given");
        assert!(error.to_string().contains("203.0.113.10"), "{error}");
    }
}
