//! A server of an earlier incarnation brings its revocations along when it joins the cluster again.

use keelson_cli::{Result, say};
use keelson_supervisor::certs::surviving;
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::store::Access;
use keelson_supervisor::{incarnation, pki};

/// Adds the revocations of this machine's stopped store to the list of the cluster that it joins, whose keys it has by now.
///
/// This comes before the store is set aside and before anything starts, so this machine never accepts such a certificate.
pub async fn hand_over(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let entries = surviving::on_this_machine(layout, &incarnation::cluster_id(layout)?)?;
    if entries.is_empty() {
        return Ok(());
    }
    let members = cluster.joined.iter().flat_map(|joined| joined.members.iter().flatten());
    let endpoints = members.map(|member| member.client_url.clone()).filter(|url| !url.is_empty()).collect();
    let added =
        surviving::hand_over(&Access::with_authority(layout, endpoints, cluster.incarnation)?, &entries).await?;
    if !added.is_empty() {
        say!("The cluster lacked this machine's revocations, and has them now: {}.", added.join(", "));
    }
    if added.iter().any(|name| name == pki::ADMINISTRATOR) {
        say!("The administrator's certificates are among them. On the other servers, type: keelson certs renew");
    }
    Ok(())
}
