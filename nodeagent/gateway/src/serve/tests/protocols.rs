use hyper::client::conn::http2;
use rustls::pki_types::PrivateKeyDer;
use tokio_rustls::TlsAcceptor;

use super::*;

/// With a self-signed certificate.
pub fn acceptor() -> TlsAcceptor {
    let made =
        rcgen::generate_simple_self_signed(["backend.test".to_owned()]).expect("a certificate");
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).expect("a key");
    let configuration = keelson_tls::server()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.into()], key);
    TlsAcceptor::from(Arc::new(configuration.expect("they match")))
}

/// An [`echo`] behind TLS.
async fn secure_echo() -> SocketAddr {
    let (acceptor, (listener, address)) = (acceptor(), bind().await);
    tokio::spawn(async move {
        while let Ok((stream, client)) = listener.accept().await {
            tokio::spawn(serve_echo(
                Box::new(acceptor.accept(stream).await.expect("a handshake")),
                address,
                client,
            ));
        }
    });
    address
}

#[tokio::test]
async fn http2_over_tls_reaches_backends_of_each_protocol_and_grpc_gets_its_trailers() {
    let (plain, secure) = (echo().await, secure_echo().await);
    for (protocol, endpoint) in [
        ("HTTP", plain),
        ("HTTPS", secure),
        ("GRPC", plain),
        ("GRPCS", secure),
    ] {
        let gateway = Gateway::at(443, "/", &[("backend-protocol", protocol)], &[endpoint]);
        let stream = TokioIo::new(
            dial::encrypt(gateway.connect().await, LOOPBACK.into(), true)
                .await
                .expect("a handshake"),
        );
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream)
            .await
            .expect("HTTP/2");
        tokio::spawn(connection);
        for _ in 0..2 {
            // Larger than any window.
            let request = Request::post("https://shop.test/a.B/C")
                .header("te", "trailers")
                .body("x".repeat(1 << 21));
            let response = sender
                .send_request(request.expect("a request"))
                .await
                .expect("a response");
            let body = response.into_body().collect().await.expect("a body");
            assert_eq!(
                body.trailers().is_some_and(|all| all["grpc-status"] == "0"),
                protocol.starts_with("GRPC")
            );
            let seen = seen(&String::from_utf8_lossy(&body.to_bytes()));
            assert_eq!(
                seen["body"].as_str().map(str::len),
                Some(1 << 21),
                "{protocol}"
            );
            assert_eq!(
                [
                    &seen["headers"]["te"],
                    &seen["headers"]["x-forwarded-proto"]
                ],
                ["trailers", "https"]
            );
        }
    }
}

#[tokio::test]
async fn bodies_stream_both_ways_and_outlive_their_route_and_endpoint() {
    let (listener, address) = bind().await;
    let gateway = Gateway::new(&[], &[address]);
    let mut client = gateway.connect().await;
    let chunked = "Transfer-Encoding: chunked\r\n\r\n3\r\none\r\n";
    client
        .write_all(format!("POST / HTTP/1.1\r\nHost: shop.test\r\n{chunked}").as_bytes())
        .await
        .expect("written");
    let (mut backend, _) = listener.accept().await.expect("a connection");
    backend.readable().await.expect("the request");
    backend
        .write_all(format!("HTTP/1.1 200 OK\r\n{chunked}").as_bytes())
        .await
        .expect("written");
    for rest in ["", "0\r\n\r\n"] {
        for stream in [&mut backend, &mut client] {
            stream.write_all(rest.as_bytes()).await.expect("written");
        }
        for stream in [&mut backend, &mut client] {
            let mut read = String::new();
            while !read.ends_with(if rest.is_empty() { "one\r\n" } else { rest }) {
                read.push(stream.read_u8().await.expect("more").into());
            }
        }
        gateway.backend.set(Default::default(), [], "uid");
        gateway.server.routes.store(Arc::default());
    }
}

#[tokio::test]
async fn a_websocket_is_carried_and_an_upgrade_to_http2_is_not() {
    let (listener, address) = bind().await;
    let gateway = Gateway::new(&[], &[address]);
    for (protocol, expected) in [("websocket", "101"), ("h2c", "502")] {
        let (mut client, upgrade) = (
            gateway.connect().await,
            format!("Connection: Upgrade\r\nUpgrade: {protocol}\r\n\r\n"),
        );
        client
            .write_all(format!("GET / HTTP/1.1\r\nHost: shop.test\r\n{upgrade}").as_bytes())
            .await
            .expect("written");
        let (mut backend, _) = listener.accept().await.expect("a connection");
        assert_eq!(
            head(&mut backend).await.contains(protocol),
            expected == "101"
        );
        backend
            .write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}!").as_bytes())
            .await
            .expect("written");
        assert_eq!(status(&head(&mut client).await), expected);
        if expected == "101" {
            client.write_all(b"?").await.expect("written");
            assert_eq!(
                [client.read_u8().await.ok(), backend.read_u8().await.ok()],
                [Some(b'!'), Some(b'?')]
            );
        }
    }
}

#[tokio::test]
async fn streams_that_fill_a_backends_connection_keep_no_other_request_waiting() {
    let ((listener, address), (accepted, mut connections)) =
        (bind().await, tokio::sync::mpsc::unbounded_channel());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            accepted.send(()).expect("the test runs");
            let mut connection = h2::server::Builder::new()
                .max_concurrent_streams(2)
                .handshake::<_, Bytes>(stream)
                .await
                .expect("HTTP/2");
            tokio::spawn(async move {
                let mut endless = Vec::new();
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    endless.push(respond.send_response(Response::new(()), false));
                }
            });
        }
    });
    let (gateway, mut clients) = (
        Gateway::new(
            &[("backend-protocol", "GRPC"), ("proxy-read-timeout", "20")],
            &[address],
        ),
        Vec::new(),
    );
    for _ in 0..6 {
        let mut client = gateway.connect().await;
        client
            .write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
            .await
            .expect("written");
        assert_eq!(status(&head(&mut client).await), "200");
        clients.push(client);
    }
    assert_eq!(
        std::iter::from_fn(|| connections.try_recv().ok()).count(),
        3
    );
}
