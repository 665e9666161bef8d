//! An API server on a store of one member, without the rest of a cluster, and with a CA by which it
//! knows any user.

use std::net::TcpListener;
use std::path::Path;

use keelson_harness::{Background, Result, program};
use tempfile::TempDir;

use crate::authority::Authority;
use crate::connection::Server;

/// Ends the processes and removes their files when it is dropped.
pub struct Standalone {
    processes: Vec<Background>,
    directory: TempDir,
    authority: Authority,
    port: u16,
}

impl Standalone {
    /// `prepare` may write files into the directory, and returns further flags of the API server.
    pub async fn start(prepare: impl FnOnce(&Path) -> Result<Vec<String>>) -> Result<Standalone> {
        let directory = tempfile::Builder::new()
            .prefix("keelson-bench-")
            .tempdir_in("/tmp")?;
        let authority = Authority::create(directory.path())?;
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0"));
        let [port, peer_port] =
            free.map(|listener| listener?.local_addr().map(|address| address.port()));
        let (port, peers) = (port?, format!("http://127.0.0.1:{}", peer_port?));
        let mut server = Standalone {
            processes: Vec::new(),
            directory,
            authority,
            port,
        };

        let (files, root) = (
            server.authority.issue("localhost", "")?,
            server.directory.path().display().to_string(),
        );
        let store = format!(
            "--name=one --data-dir={root}/store --listen-client-urls=unix://{root}/store.sock --listen-peer-urls={peers}
             --initial-advertise-peer-urls={peers} --initial-cluster=one={peers}"
        );
        let api = format!(
            "--etcd-servers=unix://{root}/store.sock --bind-address=127.0.0.1 --advertise-address=127.0.0.1
             --secure-port={port} --grpc-port=0 --client-ca-file={root}/ca.crt --tls-cert-file={} --tls-private-key-file={} {}",
            files.certificate.display(),
            files.key.display(),
            prepare(server.directory.path())?.join(" ")
        );
        for (name, flags) in [("raftstore", store), ("apiserver", api)] {
            server.processes.push(Background::start(
                program(name)?,
                &flags.split_whitespace().collect::<Vec<_>>(),
            )?);
        }
        let printed = || {
            server
                .processes
                .iter()
                .map(Background::printed)
                .collect::<String>()
        };
        let ready = server
            .as_user("admin", "system:masters")?
            .until_ready()
            .await;
        ready.map_err(|error| format!("the API server is not ready: {error}\n{}", printed()))?;
        Ok(server)
    }

    /// `group` may be empty.
    pub fn as_user(&self, name: &str, group: &str) -> Result<Server> {
        Server::with_identity(&self.authority.issue(name, group)?, self.port)
    }
}
