//! The cluster's other servers, as this machine last heard of them. With them it finds the cluster
//! again after a restart, even if the one that it joined through is long gone.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use keelson_terminal::Result;
use serde::{Deserialize, Serialize};

use super::settings::is_zero;
use super::{Cluster, Layout, Ports};
use crate::files;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    pub address: IpAddr,
    pub slot: u8,
}

impl Server {
    /// Returns the server whose API server has its REST listener at `socket`, or `None` if
    /// `keelson` gives no server that port.
    pub fn at(socket: SocketAddr) -> Option<Server> {
        (0..=u8::MAX)
            .map(|slot| Server {
                address: socket.ip(),
                slot,
            })
            .find(|server| server.ports().api == socket.port())
    }

    /// This machine, if it is a server.
    pub fn own(cluster: &Cluster) -> Option<Server> {
        let address = cluster
            .advertise_address
            .or(cluster.address)
            .filter(|_| cluster.is_server())?;
        Some(Server {
            address,
            slot: cluster.slot,
        })
    }

    pub fn ports(&self) -> Ports {
        Ports::of(self.slot)
    }
}

fn file(layout: &Layout) -> PathBuf {
    layout.configuration().join("servers.json")
}

#[derive(Serialize, Deserialize)]
struct Remembered {
    #[serde(flatten)]
    server: Server,
    #[serde(default, skip_serializing_if = "is_zero")]
    incarnation: u64,
}

fn read(layout: &Layout) -> Result<Vec<Remembered>> {
    files::json_or_default(&file(layout))
}

/// None if the file is missing or damaged: the supervisor writes it anew.
pub fn known(layout: &Layout) -> Vec<Server> {
    read(layout)
        .unwrap_or_default()
        .into_iter()
        .map(|remembered| remembered.server)
        .collect()
}

/// Servers of an earlier incarnation never take the place of those of a later one.
pub fn remember(layout: &Layout, servers: &[Server], incarnation: u64) -> Result<()> {
    match read(layout)?
        .iter()
        .any(|remembered| remembered.incarnation > incarnation)
    {
        true => Ok(()),
        false => replace(layout, servers, incarnation),
    }
}

/// Whatever was known before.
pub fn replace(layout: &Layout, servers: &[Server], incarnation: u64) -> Result<()> {
    let all: Vec<Remembered> = servers
        .iter()
        .map(|&server| Remembered {
            server,
            incarnation,
        })
        .collect();
    files::write(
        &file(layout),
        &serde_json::to_vec(&all).expect("servers are always JSON"),
        0o600,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_cannot_be_read_is_not_replaced() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        files::directory(&layout.configuration(), 0o700)?;
        std::os::unix::fs::symlink(file(&layout), file(&layout)).expect("a link to itself");
        assert!(
            remember(&layout, &[], 0)
                .is_err_and(|error| error.to_string().starts_with("cannot read"))
        );
        files::remove(&file(&layout))?;
        remember(&layout, &[], 0)
    }
}
