//! A volume that pods on all nodes use, through an NFS server on its primary.
//!
//! The controller lists the nodes that have its pods in [`CLIENTS`]. While there are any, the
//! primary runs a server that admits just those, and says in [`SERVER`] where it is. Each start of
//! a server has a new address and port, so no client takes a lock or a file handle from one server
//! to the next. A client whose server is no longer the reported one restarts its containers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::health::Health;
use crate::reader::Reader;

/// A label of a Node. It is `true` if the node can serve and mount shared volumes.
pub const CAPABLE: &str = "keelson.dev/nfs";
/// On a volume: a JSON array with the names of the nodes that may mount it. A volume is shared if
/// it has this annotation.
pub const CLIENTS: &str = "keelson.dev/nfs-clients";
/// On a volume: its [`Server`], while one runs.
pub const SERVER: &str = "keelson.dev/nfs-server";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sharing {
    pub clients: BTreeSet<String>,
    pub server: Option<Server>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Server {
    pub address: SocketAddr,
    /// The client nodes that the server has admitted so far.
    pub nodes: BTreeSet<String>,
}

impl Sharing {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Sharing> {
        reader.text(CLIENTS)?;
        Some(Sharing {
            clients: reader.json(CLIENTS).unwrap_or_default(),
            server: reader.json(SERVER),
        })
    }
}

/// Returns true if these access modes ask for pods on several nodes.
pub fn is_requested<'a>(access_modes: impl IntoIterator<Item = &'a str>) -> bool {
    access_modes
        .into_iter()
        .any(|mode| matches!(mode, "ReadWriteMany" | "ReadOnlyMany"))
}

/// A pod that uses the volume, is bound to a node, and has not ended.
pub struct User<'a> {
    pub node: &'a str,
    pub health: Health,
    pub is_deleted: bool,
}

/// Returns the nodes that may mount the volume.
///
/// A pod that is being deleted still writes, so its node stays. But a node that is down would never
/// confirm that pod's end, and would hold up a move for ever. It loses its access instead.
pub fn clients<'a>(users: impl IntoIterator<Item = User<'a>>) -> BTreeSet<String> {
    let is_given_up =
        |user: &User<'_>| user.is_deleted && matches!(user.health, Health::Silent | Health::Fenced);
    users
        .into_iter()
        .filter(|user| !is_given_up(user))
        .map(|user| user.node.to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_loses_its_access_only_if_it_is_down_and_its_pod_is_deleted() {
        let user = |node, health, is_deleted| User {
            node,
            health,
            is_deleted,
        };
        let users = [
            user("running", Health::Healthy, false),
            user("terminating", Health::Healthy, true),
            user("cut-off", Health::Silent, false),
            user("evicted", Health::Silent, true),
            user("fenced", Health::Fenced, true),
        ];
        assert_eq!(
            Vec::from_iter(clients(users)),
            ["cut-off", "running", "terminating"]
        );
    }
}
