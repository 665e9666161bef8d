//! Checks whether a process of the plan runs as planned and is ready.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpStream, UnixStream};

use super::arguments::Process;
use super::child::Child;
use super::record::Record;
use crate::cluster::Layout;
use crate::plan::ProcessSpec;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Returns the record of the process if it is ready, or else a description of the fault.
pub async fn probe(layout: &Layout, spec: &ProcessSpec) -> Result<Record, String> {
    let record = Record::of_running(layout, &spec.name).ok_or("it is not running")?;
    if !Child::fits(&record, spec) {
        return Err("it runs with earlier options".to_owned());
    }
    let process = Process::new(spec.name.clone(), spec.arguments.iter().map(String::as_str));
    let ready = match process.kind() {
        "containerd" => UnixStream::connect(layout.containerd_socket(spec.owner()))
            .await
            .map(drop),
        // Whether it has a quorum is not up to this machine.
        "raftstore" => Ok(()),
        "nodeagent" | "nodeproxy" | "gateway" | keelson_mesh::PROCESS => {
            readyz(
                record.pid,
                process.address("healthz-bind-address", "healthz-port"),
            )
            .await
        }
        _ => connect(record.pid, process.address("bind-address", "secure-port"))
            .await
            .map(drop),
    };
    ready
        .map(|()| record)
        .map_err(|error| format!("it is not ready: {error}"))
}

/// Asks for `/readyz` in the network namespace of a process. The error names the checks that fail.
pub async fn readyz(pid: i32, address: SocketAddr) -> io::Result<()> {
    let Some(stream) = connect(pid, address).await? else {
        return Ok(());
    };
    let asking = async {
        let response = keelson_process::send_get(stream, "localhost", "/readyz").await?;
        if response.status() == 200 {
            return Ok(());
        }
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
            .collect()
            .await
            .map_err(io::Error::other)?;
        let report = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        Err(io::Error::other(
            Vec::from_iter(report.lines().filter_map(|line| line.strip_prefix("[-]"))).join(", "),
        ))
    };
    tokio::time::timeout(TIMEOUT, asking).await?
}

/// Connects in the network namespace of a process. Returns `None` if the user has turned the
/// listener off.
async fn connect(pid: i32, address: SocketAddr) -> io::Result<Option<TcpStream>> {
    if address.port() == 0 {
        return Ok(None);
    }
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // The thread enters that namespace, so it must never be given other work.
    std::thread::spawn(move || {
        let connect = || {
            setns(
                File::open(format!("/proc/{pid}/ns/net"))?,
                CloneFlags::CLONE_NEWNET,
            )?;
            std::net::TcpStream::connect_timeout(&address, TIMEOUT)
        };
        sender.send(connect())
    });
    let stream = receiver.await.expect("the thread does not panic")?;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream).map(Some)
}
