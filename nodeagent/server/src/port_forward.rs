//! Port-forward: connections of the caller, made from within the pod's network namespace. They go
//! to its loopback, unless the API server names the pod's addresses, as it does for webhooks and
//! proxies.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream as BlockingStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use keelson_grpc::node::{
    PortForwardInput, PortForwardOutput, port_forward_input, port_forward_output,
};
use keelson_grpc::observation::TRIAL_PORTS;
use nix::sched::{CloneFlags, setns};
use nodeagent_runtime::Sandbox;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::quota::{Kind, Quota};

/// Pieces that wait in each direction; then the sender pauses.
const PIECES: usize = 4;
const PIECE: usize = 32 * 1024;
const TIMEOUT: Duration = Duration::from_secs(10);

const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

#[derive(Clone)]
struct Target {
    netns: Option<PathBuf>,
    /// Tried in this order; the loopback if there are none.
    addresses: Vec<IpAddr>,
    port: u16,
}

type Sink = mpsc::Sender<Result<PortForwardOutput, Status>>;

/// Runs until the caller's side of the stream ends.
pub fn stream(
    sandbox: Sandbox,
    addresses: Vec<IpAddr>,
    quota: Quota,
    inputs: Streaming<PortForwardInput>,
) -> impl Stream<Item = Result<PortForwardOutput, Status>> + Send {
    let (sink, outputs) = mpsc::channel(PIECES);
    keelson_process::spawn(serve(sandbox, addresses, quota, inputs, sink));
    ReceiverStream::new(outputs)
}

async fn serve(
    sandbox: Sandbox,
    addresses: Vec<IpAddr>,
    quota: Quota,
    mut inputs: Streaming<PortForwardInput>,
    sink: Sink,
) {
    let mut connections: HashMap<u32, mpsc::Sender<Bytes>> = HashMap::new();
    while let Ok(Some(message)) = inputs.message().await {
        let number = message.connection;
        match message.input {
            Some(port_forward_input::Input::Open(open)) => {
                connections.retain(|_, data| !data.is_closed());
                let admitted = u16::try_from(open.port)
                    .map_err(|_| format!("{} is no port", open.port))
                    .and_then(|port| {
                        let permit = quota.take(&sandbox.pod.namespace, Kind::ForwardedConnection);
                        Ok((port, permit.map_err(|status| status.message().to_owned())?))
                    });
                let (port, permit) = match admitted {
                    Ok(admitted) => admitted,
                    Err(reason) => {
                        say(&sink, number, port_forward_output::Output::Error(reason)).await;
                        continue;
                    }
                };
                let (data, pieces) = mpsc::channel(PIECES);
                connections.insert(number, data);
                let target = Target {
                    netns: sandbox.netns.clone(),
                    addresses: addresses.clone(),
                    port,
                };
                let sink = sink.clone();
                keelson_process::spawn(async move {
                    let _permit = permit;
                    // A pod may keep its end open for ever after the caller has gone.
                    tokio::select! {
                        () = forward(target, number, pieces, sink.clone()) => {}
                        () = sink.closed() => {}
                    }
                });
            }
            Some(port_forward_input::Input::Data(data)) => {
                if let Some(connection) = connections.get(&number) {
                    // A connection that has ended takes nothing more; its end was said.
                    let _ = connection.send(data).await;
                }
            }
            Some(port_forward_input::Input::Closed(true)) => {
                connections.remove(&number);
            }
            _ => {}
        }
    }
}

async fn say(sink: &Sink, connection: u32, output: port_forward_output::Output) {
    // The caller is gone: nobody is left to tell.
    let _ = sink
        .send(Ok(PortForwardOutput {
            connection,
            output: Some(output),
        }))
        .await;
}

async fn forward(target: Target, number: u32, mut pieces: mpsc::Receiver<Bytes>, sink: Sink) {
    let stream = match connect(target.clone()).await {
        Ok(stream) => stream,
        Err(error) => {
            let (host, port) = (
                target
                    .addresses
                    .first()
                    .map_or("localhost".to_owned(), IpAddr::to_string),
                target.port,
            );
            let text = format!("failed to connect to {host}:{port} inside namespace: {error}");
            return say(&sink, number, port_forward_output::Output::Error(text)).await;
        }
    };
    let (mut reader, mut writer) = stream.into_split();
    let writing = async {
        while let Some(piece) = pieces.recv().await {
            writer.write_all(&piece).await?;
        }
        writer.shutdown().await
    };
    let reading = async {
        let mut buffer = vec![0; PIECE];
        loop {
            let length = reader.read(&mut buffer).await?;
            if length == 0 {
                return Ok::<(), io::Error>(());
            }
            say(
                &sink,
                number,
                port_forward_output::Output::Data(Bytes::copy_from_slice(&buffer[..length])),
            )
            .await;
        }
    };
    tokio::pin!(reading);
    // The caller may end its side and still wait for a response; once the pod's side ends, all is
    // said.
    let outcome = tokio::select! {
        outcome = &mut reading => outcome,
        written = writing => match written {
            Ok(()) => reading.await,
            Err(error) => Err(error),
        },
    };
    match outcome {
        Ok(()) => say(&sink, number, port_forward_output::Output::Closed(true)).await,
        Err(error) => {
            say(
                &sink,
                number,
                port_forward_output::Output::Error(error.to_string()),
            )
            .await
        }
    }
}

/// Connects from the network namespace to any address, from a port whose connections are not
/// counted as the pod's flows.
pub async fn dial(netns: PathBuf, to: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    // The ports take turns, because conntrack would send a second attempt to the endpoint of an
    // unanswered first one.
    static TURN: AtomicUsize = AtomicUsize::new(0);
    on_own_thread(move || {
        setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
        let any: IpAddr = if to.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let first = TURN.fetch_add(1, Ordering::Relaxed) % TRIAL_PORTS.len();
        let mut ports = TRIAL_PORTS.skip(first).chain(TRIAL_PORTS);
        ports
            .find(|port| socket.bind(&SocketAddr::new(any, *port).into()).is_ok())
            .ok_or(io::ErrorKind::AddrInUse)?;
        // A reset frees the port at once, where TIME_WAIT would hold it for a minute.
        socket.set_linger(Some(Duration::ZERO))?;
        socket.connect_timeout(&to.into(), timeout)?;
        Ok(socket.into())
    })
    .await
}

async fn connect(target: Target) -> io::Result<TcpStream> {
    on_own_thread(move || connect_within(&target)).await
}

async fn on_own_thread(
    open: impl FnOnce() -> io::Result<BlockingStream> + Send + 'static,
) -> io::Result<TcpStream> {
    // A thread of its own: it changes its network namespace and must never be given other work.
    let (done, connected) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("port-forward".to_owned())
        .spawn(move || {
            // The caller may have stopped waiting.
            let _ = done.send(open());
        })?;
    let stream = connected.await.map_err(io::Error::other)??;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

fn connect_within(target: &Target) -> io::Result<BlockingStream> {
    if let Some(netns) = &target.netns {
        setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
    }
    let addresses = if target.addresses.is_empty() {
        &LOOPBACK[..]
    } else {
        &target.addresses
    };
    let connect = |address: &IpAddr| {
        BlockingStream::connect_timeout(&SocketAddr::new(*address, target.port), TIMEOUT)
    };
    connect(&addresses[0]).or_else(|error| {
        addresses[1..]
            .iter()
            .find_map(|next| connect(next).ok())
            .ok_or(error)
    })
}
