use super::*;

#[tokio::test]
async fn malformed_and_ambiguous_requests_are_refused() {
    let gateway = Gateway::new(&[], &[echo().await]);
    let (huge, many) = (
        format!("A: {}\r\n", "x".repeat(200_000)),
        "A: b\r\n".repeat(200),
    );
    for (request, rest, expected) in [
        ("GET /", huge.as_str(), "431"),
        ("GET /", many.as_str(), "431"),
        ("GET /", "Host: other.test\r\n", "400"),
        ("GET /", "A : b\r\n", "400"),
        (
            "POST /",
            "Content-Length: 1\r\nContent-Length: 2\r\n",
            "400",
        ),
        ("POST /", "Content-Length: +2\r\n", "400"),
        ("POST /", "Transfer-Encoding: gzip, chunked\r\n", "501"),
        ("POST /", "Transfer-Encoding: chunked\r\n\r\nzz\r\n", "400"),
        ("GET /a/..%2fb", "", "400"),
        ("GET http://other.test/", "", "404"),
        ("GET http://x@shop.test/", "", "400"),
        ("CONNECT shop.test:80", "", "405"),
    ] {
        assert_eq!(
            status(&gateway.ask(request, rest).await),
            expected,
            "{request} {rest:.60}"
        );
    }
    // With two lengths the backend gets one, and what follows the body is never read as a request.
    let hidden = "0\r\n\r\nGET /hidden HTTP/1.1\r\nHost: shop.test\r\n\r\n";
    let head = format!(
        "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: {}\r\nTransfer-Encoding: chunked",
        hidden.len()
    );
    let response = gateway.raw(&format!("{head}\r\n\r\n{hidden}")).await;
    assert!(
        !response.contains("hidden") && seen(&response)["headers"]["content-length"].is_null(),
        "{response}"
    );
}

#[tokio::test]
async fn slow_clients_and_backends_that_hang_are_given_up() {
    let (listener, address) = bind().await;
    let gateway = Gateway::new(&[], &[address]);
    for (request, expected) in [
        (
            "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n",
            "504",
        ),
        (
            "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 9\r\n\r\nabc",
            "408",
        ),
    ] {
        let hang = async {
            let (mut backend, _) = listener.accept().await.expect("a connection");
            head(&mut backend).await;
            // From here on, the clock jumps to the next timer whenever nothing else is to do.
            tokio::time::pause();
            backend
        };
        let (response, _backend) = tokio::join!(gateway.raw(request), hang);
        assert_eq!(status(&response), expected);
        tokio::time::resume();
    }
    tokio::time::pause();
    assert_eq!(gateway.raw("GET / HTTP/1.1\r\nHost: sh").await, "");
}

#[tokio::test]
async fn a_flood_of_resets_ends_its_connection_and_no_other() {
    let gateway = Gateway::new(&[], &[echo().await]);
    let (mut sender, connection) = h2::client::handshake(gateway.connect().await)
        .await
        .expect("HTTP/2");
    let connection = tokio::spawn(connection);
    // Few enough at a time that the library's own limit on pending resets is not what ends it.
    for _ in 0..5000 {
        let request = Request::post("http://shop.test/")
            .body(())
            .expect("a request");
        let Ok((_, mut stream)) = sender.send_request(request, false) else {
            break;
        };
        tokio::task::yield_now().await;
        stream.send_reset(h2::Reason::CANCEL);
        tokio::task::yield_now().await;
    }
    assert!(connection.is_finished());
    assert_eq!(status(&gateway.ask("GET /", "").await), "200");
}
