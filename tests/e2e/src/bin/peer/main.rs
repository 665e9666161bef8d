//! What the tests' pods serve and ask with: every response tells who gave it, and whom it saw.
//!
//!     peer serve PORT...                 responds "HOSTNAME CLIENT" on each port, over TCP (in HTTP) and UDP
//!     peer ask tcp|udp HOST:PORT TIMES   prints so many responses, each over a connection of its own
//!     peer find NAME                     prints the addresses that the C library finds for a name
//!     peer names ADDRESS NAME=IP...      is the name server of these names, and says of all others that they are not there

mod names;

use std::collections::BTreeSet;
use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RESPONSE_BYTES: usize = 512;

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", ref ports @ ..] => serve(ports),
        ["ask", protocol, target, times] => ask(protocol, target, times.parse()?),
        ["find", name] => find(name),
        ["names", address, ref names @ ..] => names::serve(address, names),
        _ => Err("peer serve PORT... | ask tcp|udp HOST:PORT TIMES | find NAME | names ADDRESS NAME=IP...".into()),
    }
}

fn serve(ports: &[&str]) -> Result<()> {
    // The first process of a container is ended by no signal that it does not wait for.
    let mut end = SigSet::empty();
    end.add(Signal::SIGTERM);
    end.thread_block()?;
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")?
        .trim()
        .to_owned();
    for port in ports {
        let addresses = anywhere(port.parse()?);
        let (listener, socket) = (
            TcpListener::bind(&addresses[..])?,
            UdpSocket::bind(&addresses[..])?,
        );
        let (over_tcp, over_udp) = (name.clone(), name.clone());
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let name = over_tcp.clone();
                thread::spawn(move || respond(stream, &name));
            }
        });
        thread::spawn(move || {
            while let Ok((_, client)) = socket.recv_from(&mut [0; MAX_RESPONSE_BYTES]) {
                let _ = socket.send_to(
                    format!("{over_udp} {}\n", client.ip().to_canonical()).as_bytes(),
                    client,
                );
            }
        });
    }
    end.wait()?;
    Ok(())
}

/// Both families, or IPv4 on a kernel without IPv6.
fn anywhere(port: u16) -> [SocketAddr; 2] {
    [([0u16; 8], port).into(), ([0u8; 4], port).into()]
}

fn respond(mut stream: TcpStream, name: &str) -> Result<()> {
    for line in BufReader::new(&stream)
        .take(MAX_RESPONSE_BYTES as u64)
        .lines()
    {
        if line?.is_empty() {
            break;
        }
    }
    let body = format!("{name} {}\n", stream.peer_addr()?.ip().to_canonical());
    let head = format!(
        "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    Ok(stream.write_all((head + &body).as_bytes())?)
}

fn ask(protocol: &str, target: &str, times: usize) -> Result<()> {
    for _ in 0..times {
        let address = target
            .to_socket_addrs()?
            .next()
            .ok_or("the name has no address")?;
        match protocol {
            "tcp" => print!("{}", over_tcp(address)?),
            "udp" => print!("{}", over_udp(address)?),
            other => return Err(format!("{other} is neither tcp nor udp").into()),
        }
    }
    Ok(())
}

fn over_tcp(address: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response
        .split_once("\r\n\r\n")
        .ok_or("a response has a head")?
        .1
        .to_owned())
}

fn over_udp(address: SocketAddr) -> Result<String> {
    let socket = UdpSocket::bind(anywhere(0)[usize::from(address.is_ipv4())])?;
    socket.connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(b"?")?;
    let mut response = [0; MAX_RESPONSE_BYTES];
    let length = socket.recv(&mut response)?;
    Ok(String::from_utf8_lossy(&response[..length]).into_owned())
}

fn find(name: &str) -> Result<()> {
    let addresses: BTreeSet<IpAddr> = (name, 0)
        .to_socket_addrs()?
        .map(|address| address.ip())
        .collect();
    addresses.iter().for_each(|address| println!("{address}"));
    Ok(())
}
