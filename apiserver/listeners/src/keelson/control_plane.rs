//! `GET /keelson/v1/servers`: the API servers and the members of the store, for whoever may list
//! ComponentStatuses.

use std::net::SocketAddr;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::Caller;
use apiserver_storage::members::MemberStatus;
use keelson_objects::status::StatusError;
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct ControlPlane {
    /// The addresses of the API servers that renew their Lease.
    servers: Vec<SocketAddr>,
    /// The one that responds.
    responding: SocketAddr,
    members: Vec<MemberStatus>,
}

pub(crate) async fn describe(caller: &Caller) -> Result<ControlPlane, StatusError> {
    caller
        .require(RequestInfo::list("", "componentstatuses", ""))
        .await?;
    let (cluster, settings) = (&caller.cluster, caller.cluster.settings());
    let responding = SocketAddr::new(settings.advertise_address, settings.secure_port);
    let mut servers = apiserver_cluster::reach::servers::published(cluster);
    if !servers.contains(&responding) {
        servers.push(responding);
    }
    Ok(ControlPlane {
        servers,
        responding,
        members: cluster.store().members().await?,
    })
}
