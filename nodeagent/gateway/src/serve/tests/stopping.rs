//! The process ends when the drain does, so the drain has to outlast every connection that was
//! accepted.

use std::io::{Read, Write};
use std::os::fd::AsFd;

use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::*;

const DRAIN: Duration = Duration::from_secs(60);

/// It runs only within `block_on`.
fn runtime(is_paused: bool) -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .start_paused(is_paused)
        .build()
        .expect("a runtime")
}

/// Whether the drain goes on while the gateway's own runtime stands still, as a thread does that
/// the kernel has preempted.
fn is_held_up(gateway: &Gateway) -> bool {
    runtime(true).block_on(async {
        timeout(DRAIN / 2, gateway.server.drain(DRAIN))
            .await
            .is_err()
    })
}

#[test]
fn a_client_that_comes_with_the_shutdown_is_served_or_left_to_the_next_process() {
    // `select!` may choose at random.
    for _ in 0..32 {
        let process = runtime(false);
        let (mut client, kept) = process.block_on(async {
            let gateway = Gateway::new(&[], &[echo().await]);
            let copy = || {
                gateway
                    .listener
                    .as_fd()
                    .try_clone_to_owned()
                    .expect("a copy of the socket")
            };
            // As a stream, whose readiness can be awaited without accepting.
            let port = TcpStream::from_std(copy().into()).expect("registered");
            let mut client =
                std::net::TcpStream::connect(gateway.listener.address).expect("it listens");
            client
                .write_all(b"GET / HTTP/1.0\r\nHost: shop.test\r\n\r\n")
                .expect("written");
            // The listener is woken by the same event, and runs next.
            port.readable().await.expect("a client");
            gateway.server.shutdown.begin();
            gateway.server.drain(DRAIN).await;
            tokio::task::yield_now().await;
            (client, std::net::TcpListener::from(copy()))
        });
        drop(process);
        if kept.accept().is_err() {
            let mut response = String::new();
            client.read_to_string(&mut response).expect("a response");
            assert_eq!(status(&response), "200");
        }
    }
}

#[test]
fn the_drain_waits_for_a_listener_that_may_be_accepting() {
    let process = runtime(false);
    let gateway = process.block_on(async { Gateway::new(&[], &[]) });
    gateway.server.shutdown.begin();
    assert!(is_held_up(&gateway));
    process.block_on(gateway.server.drain(DRAIN));
    assert!(!is_held_up(&gateway));
}

#[test]
fn the_drain_waits_for_a_request_and_for_a_websocket() {
    for upgrade in ["", "Connection: Upgrade\r\nUpgrade: websocket\r\n"] {
        let process = runtime(false);
        let (gateway, ends) = process.block_on(async {
            let (listener, address) = bind().await;
            let gateway = Gateway::new(&[], &[address]);
            let mut client = gateway.connect().await;
            let request = format!("GET / HTTP/1.1\r\nHost: shop.test\r\n{upgrade}\r\n");
            client.write_all(request.as_bytes()).await.expect("written");
            let (mut backend, _) = listener.accept().await.expect("a connection");
            gateway.server.shutdown.begin();
            head(&mut backend).await;
            if !upgrade.is_empty() {
                let response = format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\n");
                backend
                    .write_all(response.as_bytes())
                    .await
                    .expect("written");
                assert_eq!(status(&head(&mut client).await), "101");
            }
            (gateway, (client, backend))
        });
        assert!(is_held_up(&gateway));
        drop(ends);
        process.block_on(gateway.server.drain(DRAIN));
        assert!(!is_held_up(&gateway));
    }
}
