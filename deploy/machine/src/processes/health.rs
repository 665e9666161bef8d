//! Checks whether a process of the plan runs as planned and is ready.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};

use super::arguments::Process;
use super::child::Child;
use super::record::Record;
use crate::cluster::Layout;
use crate::plan::ProcessSpec;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the record of the process if it is ready, or else a description of the fault.
pub async fn probe(layout: &Layout, spec: &ProcessSpec) -> Result<Record, String> {
    let record = Record::of_running(layout, &spec.name).ok_or("it is not running")?;
    if !Child::fits(&record, spec) {
        return Err("it runs with earlier options".to_owned());
    }
    let process = Process::new(spec.name.clone(), spec.arguments.iter().map(String::as_str));
    let (pid, socket) = (record.pid, layout.containerd_socket(spec.owner()));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // On a thread that is not needed afterwards, since it enters the network of the process.
    std::thread::spawn(move || {
        let ready = || {
            setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
            match process.kind() {
                "containerd" => std::os::unix::net::UnixStream::connect(socket).map(drop),
                // Whether it has a quorum is not up to this machine.
                "raftstore" => Ok(()),
                "nodeagent" | "nodeproxy" | "gateway" | keelson_mesh::PROCESS => {
                    readyz(process.address("healthz-bind-address", "healthz-port"))
                }
                _ => connect(process.address("bind-address", "secure-port")).map(drop),
            }
        };
        sender.send(ready())
    });
    let ready = receiver.await.expect("nothing in there panics");
    ready.map(|()| record).map_err(|error| format!("it is not ready: {error}"))
}

/// Returns `None` if the user has turned the listener off.
fn connect(address: SocketAddr) -> io::Result<Option<TcpStream>> {
    (address.port() != 0).then(|| TcpStream::connect_timeout(&address, TIMEOUT)).transpose()
}

fn readyz(address: SocketAddr) -> io::Result<()> {
    let Some(mut stream) = connect(address)? else { return Ok(()) };
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.take(64 << 10).read_to_string(&mut response)?;
    match response.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(io::Error::other(
            response.lines().filter_map(|line| line.strip_prefix("[-]")).collect::<Vec<_>>().join(", "),
        )),
    }
}
