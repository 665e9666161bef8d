//! Which API servers the cluster has. Each server has a member of the store, so the members say so,
//! also of those that are away.

use std::net::SocketAddr;

use keelson_machine::cluster;
use keelson_machine::cluster::{Layout, Server};
use keelson_machine::store::{Access, is_witness};
use keelson_terminal::{Error, Result};

/// A machine has so many members at most, at ports that follow each other.
const MEMBERS: u16 = 5;

/// Returns each server's name and location. It needs the store's quorum.
pub async fn list(layout: &Layout) -> Result<Vec<(String, Server)>> {
    let mut all: Vec<(String, Server)> = Vec::new();
    for member in Access::own(layout)?
        .members_now()
        .await?
        .iter()
        .filter(|member| !is_witness(member))
    {
        let server = member.peer_ur_ls.first().and_then(|url| server_of(url));
        let server = server.ok_or_else(|| {
            Error::new(format!(
                "the store member {} belongs to no server",
                member.name
            ))
        })?;
        if all.iter().all(|(_, known)| *known != server) {
            let name = if cluster::is_founders_name(&member.name) {
                "node-1"
            } else {
                &member.name
            };
            all.push((name.to_owned(), server));
        }
    }
    Ok(all)
}

fn server_of(peer_url: &str) -> Option<Server> {
    let peer: SocketAddr = peer_url.strip_prefix("https://")?.parse().ok()?;
    let has_port = |server: &Server| peer.port().wrapping_sub(server.ports().store_peer) < MEMBERS;
    (0..=u8::MAX)
        .map(|slot| Server {
            address: peer.ip(),
            slot,
        })
        .find(has_port)
}
