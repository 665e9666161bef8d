//! The server's listener for datagrams: a thread of its own, so that no other work of the process
//! keeps a query waiting.
//!
//! The last byte of a client's address chooses the socket that gets its queries, and the sockets
//! are served in turn. So a pod that asks without end fills its own queue, and the others find
//! theirs empty.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use nix::libc::{self, sock_filter, sock_fprog};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, setsockopt, socket, sockopt,
};
use tokio::net::UdpSocket;

use super::server::{Server, Step, Transport};

/// One for each value of a byte.
const SOCKETS: usize = 256;
/// Queries of one socket that are served in a row.
const IN_A_ROW: usize = 32;
/// A longer query does not fit into a datagram that is not fragmented.
const MAX_QUERY_BYTES: usize = 1500;
/// Queries that wait at one socket: the kernel's default has room for some hundred.
const BUFFER: usize = 512 << 10;
const AFTER_ERROR: Duration = Duration::from_millis(100);

pub fn bind(address: IpAddr, port: u16) -> io::Result<Vec<std::net::UdpSocket>> {
    let first = bind_one(SocketAddr::new(address, port))?;
    choose_by_client(&first)?;
    let bound = first.local_addr()?;
    let mut sockets = vec![first];
    while sockets.len() < SOCKETS {
        sockets.push(bind_one(bound)?);
    }
    Ok(sockets)
}

fn bind_one(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let family = if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(family, SockType::Datagram, flags, None)?;
    setsockopt(&socket, sockopt::ReusePort, &true)?;
    if let Err(error) = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER) {
        tracing::debug!(%error, "cannot enlarge the receive buffer for DNS queries");
    }
    nix::sys::socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(socket.into())
}

/// The kernel numbers the sockets of an address as they are bound, and asks this BPF program for a
/// packet's number.
fn choose_by_client(socket: &std::net::UdpSocket) -> io::Result<()> {
    let last_byte = if socket.local_addr()?.is_ipv4() {
        15
    } else {
        23
    };
    let step = |code: u32, k: i32| sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k: k as u32,
    };
    let mut steps = [
        step(
            libc::BPF_LD | libc::BPF_B | libc::BPF_ABS,
            libc::SKF_NET_OFF + last_byte,
        ),
        step(libc::BPF_RET | libc::BPF_A, 0),
    ];
    let program = sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    Ok(setsockopt(socket, sockopt::AttachReusePortCbpf, &program)?)
}

/// Serves until the process ends.
pub fn serve(server: Arc<Server>, sockets: Vec<std::net::UdpSocket>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let within = runtime.enter();
    for socket in sockets {
        let (server, socket) = (server.clone(), Arc::new(UdpSocket::from_std(socket)?));
        keelson_process::spawn_on(runtime.handle(), async move {
            keelson_process::supervised!("dns-udp", serve_one(server.clone(), socket.clone())).await
        });
    }
    drop(within);
    let thread = std::thread::Builder::new().name("dns".to_owned());
    thread
        .spawn(move || runtime.block_on(keelson_process::liveness::event_loop("the DNS thread")))?;
    Ok(())
}

async fn serve_one(server: Arc<Server>, socket: Arc<UdpSocket>) {
    loop {
        let served = match socket.readable().await {
            Ok(()) => serve_some(&server, &socket),
            Err(error) => Err(error),
        };
        match served {
            Ok(()) => tokio::task::yield_now().await,
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot receive DNS queries");
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
    }
}

/// An error of the kind `WouldBlock` says that nobody waits any more.
fn serve_some(server: &Server, socket: &Arc<UdpSocket>) -> io::Result<()> {
    let mut packet = [0; MAX_QUERY_BYTES];
    let mut out = Vec::with_capacity(MAX_QUERY_BYTES);
    for _ in 0..IN_A_ROW {
        let (length, client) = socket.try_recv_from(&mut packet)?;
        match server.respond(
            &packet[..length],
            client.ip(),
            Transport::Datagram,
            &mut out,
        ) {
            Step::Nothing => {}
            Step::Send => send(socket, &out, client),
            Step::Ask(open) => {
                let socket = socket.clone();
                server.ask(*open, client.ip(), move |reply| {
                    send(&socket, reply, client)
                });
            }
        }
    }
    Ok(())
}

/// A client that cannot be reached asks again, or is gone.
fn send(socket: &UdpSocket, reply: &[u8], client: SocketAddr) {
    if let Err(error) = socket.try_send_to(reply, client) {
        tracing::debug!(%client, %error, "a DNS response cannot be sent");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_has_a_queue_of_its_own() {
        let sockets = bind(IpAddr::from([127, 0, 0, 1]), 0).expect("bound");
        let server = sockets[0].local_addr().expect("an address");
        for last in [2, 3, 255 - 1] {
            let client =
                std::net::UdpSocket::bind((IpAddr::from([127, 0, 0, last]), 0)).expect("bound");
            client.send_to(&[last], server).expect("sent");
            let mut packet = [0; 2];
            let (length, from) = sockets[usize::from(last)]
                .recv_from(&mut packet)
                .expect("it is there already");
            assert_eq!(
                (&packet[..length], from),
                (&[last][..], client.local_addr().expect("an address"))
            );
        }
    }
}
