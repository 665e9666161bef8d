//! A server or witness of an earlier incarnation brings its revocations along when it joins the
//! cluster again.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::pki;
use keelson_machine::store::Access;
use keelson_membership::certs::{handover, surviving};
use keelson_terminal::{Result, say};

/// Adds the revocations of this machine's stopped store to the list of the cluster that it joins.
///
/// This comes before the store is set aside and before anything starts, so this machine never
/// accepts such a certificate.
pub async fn hand_over(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let cluster_id = surviving::own_cluster_id(layout)?;
    let entries = surviving::on_this_machine(layout, &cluster_id)?;
    // A witness reaches the store only through its own member, which has yet to start.
    if entries.is_empty() || cluster.is_witness {
        return surviving::set_pending(layout, &cluster_id, &entries);
    }
    let members = cluster
        .joined
        .iter()
        .flat_map(|joined| joined.members.iter().flatten());
    let endpoints = members
        .map(|member| member.client_url.clone())
        .filter(|url| !url.is_empty())
        .collect();
    let added = handover::hand_over(
        &Access::with_authority(layout, endpoints, cluster.incarnation)?,
        &entries,
    )
    .await?;
    if !added.is_empty() {
        say!(
            "The cluster lacked this machine's revocations, and has them now: {}.",
            added.join(", ")
        );
    }
    if added.iter().any(|name| name == pki::ADMINISTRATOR) {
        say!(
            "The administrator's certificates are among them. On the other servers, type: keelson certs renew"
        );
    }
    Ok(())
}
