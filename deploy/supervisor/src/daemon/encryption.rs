//! How all machines follow when one server switches the encryption of the network on or off.
//!
//! That server writes its setting into an annotation of the default ServiceCIDR, which no node and
//! no tenant may change. The other servers read it there. Workers get it in the replies of the port
//! for certificates, which they poll anyway.

use keelson_client::Client;
use keelson_machine::cluster::Cluster;
use keelson_machine::cluster::networking::Encryption;
use keelson_membership::certs::renewal;
use keelson_terminal::Result;

use super::shared_network;

const ANNOTATION: &str = "keelson.dev/encrypt-network";

/// Returns true if the cluster did not have this setting or a later one yet.
pub async fn publish(client: &Client, own: Encryption) -> Result<bool> {
    if shared_network::read(client, ANNOTATION).await >= Some(own) {
        return Ok(false);
    }
    shared_network::write(client, ANNOTATION, &own)
        .await
        .map(|()| true)
}

/// Returns the cluster's setting, if that is later than this machine's.
pub(super) async fn later_setting(client: &Client, cluster: &Cluster) -> Option<Encryption> {
    let found = match cluster.is_server() {
        true => shared_network::read(client, ANNOTATION).await,
        false => *renewal::ENCRYPTION_OF_SERVERS.borrow(),
    };
    found.filter(|_| found > cluster.networking.encryption)
}
