//! Logs, exec and port-forward: how many may be open, and what a client may send on them.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};
use tokio_rustls::rustls::{ClientConnection, StreamOwned};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket};

use super::{Limit, Rejection, Tenant, pods};
use crate::scenarios::pods::phase;

type Socket = WebSocket<StreamOwned<ClientConnection, TcpStream>>;

const CHANNELS: &str = "v4.channel.k8s.io";
const MESSAGE: usize = 32 << 20;

pub const LIMITS: [Limit; 5] = [
    Limit {
        name: "streams: bytes of a WebSocket message",
        amount: MESSAGE,
        error: Some("32 MiB"),
        send: message,
    },
    Limit {
        name: "streams: unread logs",
        amount: 256,
        error: Some("256 followed logs"),
        send: unread_logs,
    },
    Limit {
        name: "streams: exec sessions",
        amount: 256,
        error: Some("256 exec and attach"),
        send: sessions,
    },
    Limit {
        name: "streams: port-forwards",
        amount: 256,
        error: Some("256 port-forward sessions"),
        send: |tenant, count| forward(tenant, count, 1),
    },
    Limit {
        name: "streams: forwarded connections",
        amount: 256,
        error: Some("256 forwarded connections"),
        send: |tenant, count| forward(tenant, count / 8, 8),
    },
];

fn run(tenant: &Tenant, image: &str, command: Value) -> Result<()> {
    pods::create(tenant, image, json!({ "command": command }), json!([]))?;
    phase(&tenant.admin, "a", "Running")
}

fn open(tenant: &Tenant, subresource: &str, protocol: &str) -> Result<Socket> {
    let api = &tenant.admin.api;
    let url = format!(
        "wss://{}{}",
        api.address,
        tenant.path("/api/v1", &format!("pods/a/{subresource}"))
    );
    let mut request = url.into_client_request()?;
    request
        .headers_mut()
        .insert("Sec-WebSocket-Protocol", protocol.parse()?);
    request
        .headers_mut()
        .insert("Impersonate-User", tenant.name.parse()?);
    let stream = api.at(&api.address, Duration::from_secs(120)).connect()?;
    Ok(tungstenite::client(request, stream)
        .map_err(|error| error.to_string())?
        .0)
}

/// The next message that has more than its channel and a port's number, or the reason why the
/// server closes.
fn next(socket: &mut Socket) -> Result<String> {
    loop {
        match socket.read()? {
            Message::Close(frame) => return Ok(format!("closed: {frame:?}")),
            message if message.len() > 3 => {
                return Ok(String::from_utf8_lossy(&message.into_data()[1..]).into_owned());
            }
            _ => {}
        }
    }
}

fn unless(wanted: &str, got: String) -> Rejection {
    (got.trim() != wanted).then_some(got)
}

/// Its first byte names the channel of the standard input.
fn message(tenant: &Tenant, bytes: usize) -> Result<Rejection> {
    run(tenant, "busybox", json!(["sleep", "1d"]))?;
    let count = format!(
        "exec?stdin=1&stdout=1&command=sh&command=-c&command=head+-c+{}%7Cwc+-c",
        bytes - 1
    );
    let mut socket = open(tenant, &count, CHANNELS)?;
    // The server does not wait for the end of what is too large, and has said so.
    let _ = socket.send(Message::binary(vec![0; bytes]));
    Ok(unless(&(bytes - 1).to_string(), next(&mut socket)?))
}

/// Each log is larger than all buffers on its way, and they are full when the agent reads no more.
fn unread_logs(tenant: &Tenant, count: usize) -> Result<Rejection> {
    run(
        tenant,
        "busybox",
        json!(["sh", "-c", pods::print(20_000_000) + "; echo end; sleep 1d"]),
    )?;
    eventually("the log is written", || {
        Ok(tenant
            .admin
            .run("logs a --tail=1")?
            .find("end")
            .ok_or("not yet")?)
    })?;
    let path = tenant.path("/api/v1", "pods/a/log?follow=1");
    let open = (0..count)
        .map(|_| tenant.begin("GET", &path, &[], ""))
        .collect::<Result<Vec<_>>>()?;
    let mut before = 0;
    eventually("the agent reads no more", || {
        let figures = std::fs::read_to_string(format!("/proc/{}/io", tenant.agent_pid))?;
        let read: u64 = figures
            .split_whitespace()
            .nth(1)
            .ok_or("rchar comes first")?
            .parse()?;
        if read - std::mem::replace(&mut before, read) < 64 << 10 {
            Ok(())
        } else {
            Err("it reads".into())
        }
    })?;
    Ok(open.into_iter().find_map(|log| log.err()))
}

/// Each gets input that its command does not read.
fn sessions(tenant: &Tenant, count: usize) -> Result<Rejection> {
    run(tenant, "busybox", json!(["sleep", "1d"]))?;
    let (mut sockets, mut first) = (Vec::new(), None);
    for _ in 0..count {
        let command =
            "exec?stdin=1&stdout=1&command=sh&command=-c&command=echo+ready%3Bexec+sleep+1d";
        let mut socket = open(tenant, command, CHANNELS)?;
        match unless("ready", next(&mut socket)?) {
            None => sockets.push(socket),
            rejection => first = first.or(rejection),
        }
    }
    fill(&mut sockets).map(|()| first)
}

/// Sends the largest messages on the first channel until no connection takes more.
fn fill(sockets: &mut [Socket]) -> Result<()> {
    // Binary, whole, and masked with zeros (RFC 6455, section 5.2).
    let frame = [
        &[0x82, 0xff][..],
        &(MESSAGE as u64).to_be_bytes(),
        &vec![0; 4 + MESSAGE],
    ]
    .concat();
    let mut sent = vec![0; sockets.len()];
    sockets
        .iter()
        .try_for_each(|socket| socket.get_ref().sock.set_nonblocking(true))?;
    eventually("no connection takes more", || {
        let before = sent.clone();
        for (socket, sent) in sockets.iter_mut().zip(&mut sent) {
            loop {
                match socket.get_mut().write(&frame[*sent % frame.len()..]) {
                    Ok(length @ 1..) => *sent += length,
                    Err(error) if error.kind() != ErrorKind::WouldBlock => {
                        return Ok(Err(error.into()));
                    }
                    _ => break,
                }
            }
        }
        if sent == before {
            Ok(Ok(()))
        } else {
            Err("some do".into())
        }
    })?
}

/// Each connection is to a Redis server, which responds once. Then that stops, and the first
/// connection of each session gets input.
fn forward(tenant: &Tenant, sessions: usize, each: usize) -> Result<Rejection> {
    run(
        tenant,
        "redis",
        json!(["sh", "-c", "redis-server & sleep 1d"]),
    )?;
    eventually("Redis listens", || {
        tenant.admin.run("exec a -- redis-cli ping")
    })?;
    let (mut sockets, mut first) = (Vec::new(), None);
    for _ in 0..sessions {
        let mut socket = open(
            tenant,
            &format!("portforward?ports={}", vec!["6379"; each].join(",")),
            CHANNELS,
        )?;
        let ping = |number: u8| Message::binary([&[2 * number][..], b"PING\r\n"].concat());
        // A session that was refused may have ended already, and has said why.
        let _ = (0..each as u8)
            .map(ping)
            .try_for_each(|ping| socket.send(ping));
        match (0..each)
            .find_map(|_| {
                next(&mut socket)
                    .map(|said| unless("+PONG", said))
                    .transpose()
            })
            .transpose()?
        {
            None => sockets.push(socket),
            rejection => first = first.or(rejection),
        }
    }
    tenant.admin.run("exec a -- killall -STOP redis-server")?;
    fill(&mut sockets).map(|()| first)
}
