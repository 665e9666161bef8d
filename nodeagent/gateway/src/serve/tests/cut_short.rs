//! A transfer that one end gives up must not look complete to the other.

use std::io::ErrorKind;

use socket2::SockRef;

use super::gateway_api::forwarding;
use super::*;

fn reset(stream: TcpStream) {
    SockRef::from(&stream)
        .set_linger(Some(Duration::ZERO))
        .expect("an option");
}

async fn read_until(stream: &mut (impl AsyncReadExt + Unpin), end: &str) {
    let mut read = String::new();
    while !read.ends_with(end) {
        read.push(stream.read_u8().await.expect("more").into());
    }
}

/// Whether the last chunk comes before the connection ends.
async fn is_finished(stream: &mut TcpStream) -> bool {
    let mut rest = Vec::new();
    while !rest.ends_with(b"0\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else {
            return false;
        };
        rest.push(byte);
    }
    true
}

fn end(mut body: h2::SendStream<Bytes>, is_whole: bool) {
    match is_whole {
        true => body.send_data(Bytes::new(), true).expect("sent"),
        false => body.send_reset(h2::Reason::NO_ERROR),
    }
}

#[tokio::test]
async fn an_upload_that_is_reset_without_an_error_is_broken_off() {
    for is_whole in [true, false] {
        let (listener, address) = bind().await;
        let gateway = Gateway::new(&[], &[address]);
        let (mut sender, connection) = h2::client::handshake(gateway.connect().await)
            .await
            .expect("HTTP/2");
        tokio::spawn(connection);
        let request = Request::put("http://shop.test/")
            .body(())
            .expect("a request");
        let (response, mut body) = sender.send_request(request, false).expect("a stream");
        body.send_data("half".into(), false).expect("sent");
        let (mut backend, _) = listener.accept().await.expect("a connection");
        read_until(&mut backend, "half").await;
        // While a response is awaited, the reset also cancels the exchange, which may or may not
        // come first.
        backend
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .await
            .expect("written");
        response.await.expect("a response");
        end(body, is_whole);
        assert_eq!(is_finished(&mut backend).await, is_whole);
    }
}

#[tokio::test]
async fn a_download_that_is_reset_without_an_error_is_broken_off() {
    for is_whole in [true, false] {
        let (listener, address) = bind().await;
        let gateway = Gateway::new(&[("backend-protocol", "GRPC")], &[address]);
        let mut client = gateway.connect().await;
        client
            .write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
            .await
            .expect("written");
        let (backend, _) = listener.accept().await.expect("a connection");
        let mut connection = h2::server::handshake(backend).await.expect("HTTP/2");
        let (_request, mut respond) = connection
            .accept()
            .await
            .expect("a stream")
            .expect("a request");
        tokio::spawn(async move { connection.accept().await.is_some() });
        let mut body = respond
            .send_response(Response::new(()), false)
            .expect("sent");
        body.send_data("half".into(), false).expect("sent");
        read_until(&mut client, "half").await;
        end(body, is_whole);
        assert_eq!(is_finished(&mut client).await, is_whole);
    }
}

#[tokio::test]
async fn a_client_of_http_1_0_learns_by_a_reset_that_its_response_broke_off() {
    for port in [80, 443] {
        for (rest, expected) in [("0\r\n\r\n", Ok(0)), ("", Err(ErrorKind::ConnectionReset))] {
            let (listener, address) = bind().await;
            let gateway = Gateway::at(port, "/", &[], &[address]);
            let mut client: Box<dyn dial::Stream> = Box::new(gateway.connect().await);
            if port == 443 {
                client = dial::encrypt(client, LOOPBACK.into(), false)
                    .await
                    .expect("a handshake");
            }
            client
                .write_all(b"GET / HTTP/1.0\r\nHost: shop.test\r\n\r\n")
                .await
                .expect("written");
            let (mut backend, _) = listener.accept().await.expect("a connection");
            head(&mut backend).await;
            let begun = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n";
            backend.write_all(begun).await.expect("written");
            read_until(&mut client, "half").await;
            backend.write_all(rest.as_bytes()).await.expect("written");
            drop(backend);
            assert_eq!(
                client.read(&mut [0]).await.map_err(|error| error.kind()),
                expected,
                "{port}"
            );
        }
    }
}

#[tokio::test]
async fn a_reset_of_a_forwarded_connection_reaches_its_other_end() {
    let (server, (endpoint, address)) = (server(""), bind().await);
    forwarding("TCP", 7000, &server).set(Default::default(), [address], "");
    let socket = listener::bind(LOOPBACK.into(), 0).expect("a free port");
    let listener = Listener::on(&server, &tokio::runtime::Handle::current(), socket, 7000)
        .expect("it listens");
    for is_by_client in [true, false] {
        let client = TcpStream::connect(listener.address)
            .await
            .expect("it listens");
        let (backend, _) = endpoint.accept().await.expect("a connection");
        let (mut sender, mut receiver) = if is_by_client {
            (client, backend)
        } else {
            (backend, client)
        };
        sender.write_all(b"half").await.expect("written");
        read_until(&mut receiver, "half").await;
        reset(sender);
        assert_eq!(
            receiver.read(&mut [0]).await.map_err(|error| error.kind()),
            Err(ErrorKind::ConnectionReset)
        );
    }
}
