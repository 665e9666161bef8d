//! `GET /keelson/v1/servers`: the API servers and the members of the store, for whoever may list ComponentStatuses.

use std::net::SocketAddr;

use keelson_objects::status::StatusError;
use serde::Serialize;

use crate::caller::Caller;
use crate::request_info::RequestInfo;
use crate::storage::members::MemberStatus;

#[derive(Serialize)]
pub(crate) struct ControlPlane {
    /// Those that renew their Lease.
    servers: Vec<SocketAddr>,
    /// The one that responds.
    responding: SocketAddr,
    members: Vec<MemberStatus>,
}

pub(crate) async fn describe(caller: &Caller) -> Result<ControlPlane, StatusError> {
    caller.require(RequestInfo::list("", "componentstatuses", "")).await?;
    let (cluster, settings) = (&caller.cluster, caller.cluster.settings());
    let responding = SocketAddr::new(settings.advertise_address, settings.secure_port);
    let mut servers = crate::reach::servers::published(cluster);
    if !servers.contains(&responding) {
        servers.push(responding);
    }
    Ok(ControlPlane { servers, responding, members: cluster.store().members().await? })
}
