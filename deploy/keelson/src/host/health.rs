//! Whether a process of the plan runs as planned and is ready, and if not, why.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use keelson_cli::{Error, Result, retry};
use keelson_supervisor::cluster::Layout;
use keelson_supervisor::plan::ProcessSpec;
use keelson_supervisor::processes::{Child, Record};
use nix::sched::{CloneFlags, setns};

use super::arguments::Process;
use super::logs;

const TIMEOUT: Duration = Duration::from_secs(10);
const READY_TIMEOUT: Duration = Duration::from_secs(120);
pub const POLL: Duration = Duration::from_millis(50);

/// Its record if it is ready; else what is wrong with it.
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

/// None if the user has turned the listener off.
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

/// Waits until the process has been ready for `steady`: some listen before they have read all of their options.
pub async fn wait(layout: &Layout, spec: &ProcessSpec, steady: Duration) -> Result<()> {
    let stays_ready = async || {
        let record = probe(layout, spec).await?;
        tokio::time::sleep(steady).await;
        if record.is_alive() { Ok(()) } else { Err("it has ended".to_owned()) }
    };
    let waited = retry(READY_TIMEOUT, POLL, stays_ready).await;
    waited.map_err(|why| failure(layout, spec, &format!("after {} s, {why}", READY_TIMEOUT.as_secs())))
}

/// Resolves when one of the processes, started as planned, has ended `times` times in a row.
pub async fn crash_loop(layout: &Layout, specs: &[ProcessSpec], times: u32) -> Error {
    let since = jiff::Timestamp::now().as_second();
    loop {
        tokio::time::sleep(POLL * 2).await;
        for spec in specs {
            let has_ended = |record: Record| {
                let is_of_this_plan = record.started_at >= since && Child::fits(&record, spec);
                record.restarts + 1 >= times && is_of_this_plan && record.pid != 0 && !record.is_alive()
            };
            if Record::read(layout, &spec.name).is_some_and(has_ended) {
                return failure(layout, spec, "it ends each time that it is started");
            }
        }
    }
}

/// With the process's own error.
fn failure(layout: &Layout, spec: &ProcessSpec, why: &str) -> Error {
    let log = layout.log(&spec.name);
    Error::new(format!("{} does not come up: {why}", spec.name))
        .quoting(&logs::last_error(&log))
        .hint(format!("see {}", log.display()))
}
