//! What clients, proxies and backends that worked with nginx rely on.

use std::process::Command;

use keelson_routing::certificate;
use rustls::sign::SingleCertAndKey;

use super::*;
use crate::serve::backend::MISSING;

#[tokio::test]
async fn a_trusted_proxy_may_add_ports_and_speak_of_websockets() {
    let annotations = [
        ("denylist-source-range", "203.0.113.9, 2001:db8::9"),
        ("force-ssl-redirect", "true"),
    ];
    let gateway = Gateway::with_flags(
        "--trusted-proxies=127.0.0.1/32",
        80,
        "/",
        &annotations,
        &[echo().await],
    );
    for (client, scheme, expected) in [
        ("203.0.113.9:50000", "https", "403"),
        ("[2001:db8::9]:50000", "https", "403"),
        ("[2001:db8::9]", "https", "403"),
        ("203.0.113.1:50000", "WSS", "200"),
        ("203.0.113.1", "https, http", "308"),
    ] {
        let headers = format!("X-Forwarded-For: {client}\r\nX-Forwarded-Proto: {scheme}\r\n");
        assert_eq!(
            status(&gateway.ask("GET /", &headers).await),
            expected,
            "{client} {scheme}"
        );
    }
}

#[tokio::test]
async fn a_client_that_sends_all_before_it_reads_gets_its_status() {
    let (gateway, body) = (
        Gateway::new(&[("proxy-body-size", "1k")], &[echo().await]),
        "x".repeat(20 << 20),
    );
    let chunked = format!(
        "Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
        body.len()
    );
    for rest in [
        format!("Content-Length: {}\r\n\r\n{body}", body.len()),
        chunked,
    ] {
        let mut stream = gateway.connect().await;
        stream
            .write_all(format!("PUT / HTTP/1.1\r\nHost: shop.test\r\n{rest}").as_bytes())
            .await
            .expect("all is taken");
        assert_eq!(status(&head(&mut stream).await), "413");
    }
    assert_eq!(
        status(
            &gateway
                .ask("PUT /", "Expect: 100-continue\r\nContent-Length: 2000\r\n")
                .await
        ),
        "413"
    );
}

#[tokio::test]
async fn one_cookie_keeps_a_client_with_an_endpoint_of_each_service() {
    let endpoints = [echo().await, echo().await];
    let (gateway, mut jar) = (
        Gateway::new(&[("affinity", "cookie")], &endpoints),
        "INGRESSCOOKIE=<b>".to_owned(),
    );
    let mut given = Vec::new();
    for service in ["web", "api"].repeat(3) {
        gateway.backend.refuse(MISSING);
        gateway.backend.set(Default::default(), endpoints, service);
        let response = gateway.ask("GET /", &format!("Cookie: {jar}\r\n")).await;
        let cookie = response
            .split("set-cookie: ")
            .nth(1)
            .and_then(|rest| rest.split(';').next());
        given.push(cookie.is_some());
        jar = cookie.map_or(jar, str::to_owned);
    }
    assert_eq!(
        (given, jar.contains('<')),
        (vec![true, true, false, false, false, false], false)
    );
}

/// A certificate of version 1 and its key, in one PEM text.
fn of_version_1() -> Vec<u8> {
    let script = "key=$(openssl genpkey -algorithm RSA); echo \"$key\"; \
        openssl req -new -key <(echo \"$key\") -subj /CN=old | openssl x509 -req -signkey <(echo \"$key\")";
    Command::new("bash")
        .args(["-c", script])
        .output()
        .expect("openssl")
        .stdout
}

#[tokio::test]
async fn certificates_of_version_1_work_in_secrets_and_at_backends() {
    let (own, other) = (of_version_1(), of_version_1());
    assert!(certificate::load(&own, &other).is_err());
    let pair = SingleCertAndKey::from(certificate::load(&own, &own).expect("a pair"));
    let configuration = keelson_tls::server()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(pair));
    let (listener, address) = bind().await;
    tokio::spawn(async move {
        let (stream, client) = listener.accept().await.expect("the gateway");
        let stream = tokio_rustls::TlsAcceptor::from(Arc::new(configuration))
            .accept(stream)
            .await
            .expect("TLS");
        serve_echo(Box::new(stream), address, client).await;
    });
    assert_eq!(
        status(
            &Gateway::new(&[("backend-protocol", "HTTPS")], &[address])
                .ask("GET /", "")
                .await
        ),
        "200"
    );
}

#[tokio::test]
async fn a_raw_quote_in_a_query_is_escaped_and_one_in_a_body_never() {
    let gateway = Gateway::new(&[], &[echo().await]);
    let body = "GET /?q=\"a\" HTTP/1.1\r\n";
    let post = format!(
        "POST /<a>?q=\"b\" HTTP/1.1\r\nHost: shop.test\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let get = "GET /?q={\"a\":1} HTTP/1.1\r\nHost: shop.test\r\nX-Quoted: a ?\"\r\n\r\n";
    let mut stream = tokio::io::BufReader::new(gateway.connect().await);
    let mut exchange = async |request: &str, count: usize| {
        stream.write_all(request.as_bytes()).await.expect("written");
        let mut all = Vec::new();
        for _ in 0..count {
            let mut response = String::new();
            while !response.ends_with("\r\n\r\n") {
                response.push(stream.read_u8().await.expect("a head").into());
            }
            let length = response
                .split("content-length: ")
                .nth(1)
                .and_then(|rest| rest.lines().next()?.parse().ok());
            let mut json = vec![0; length.expect("a length")];
            stream.read_exact(&mut json).await.expect("a body");
            all.push(seen(&String::from_utf8_lossy(&json)));
        }
        all
    };
    for _ in 0..2 {
        let first = exchange(get, 1).await.remove(0);
        assert_eq!(
            [&first["uri"], &first["headers"]["x-quoted"]],
            ["/?q={%22a%22:1}", "a ?\""]
        );
        let second = exchange(&format!("{post}{body}"), 1).await.remove(0);
        assert_eq!(
            [&second["uri"], &second["body"]],
            ["/%3Ca%3E?q=%22b%22", body]
        );
    }
    // The head comes behind another request, and its body looks like the line of a third.
    exchange(&format!("{get}{}", post.replace(['"', '<', '>'], "")), 1).await;
    assert_eq!(exchange(body, 1).await[0]["body"], body);
}

#[tokio::test]
async fn the_kernel_gives_a_backend_that_reads_late_as_long_as_its_ingress_does() {
    let (listener, address) = bind().await;
    let gateway = Gateway::new(&[("proxy-send-timeout", "600")], &[address]);
    let mut client = gateway.connect().await;
    client
        .write_all(b"PUT / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 1\r\n\r\nx")
        .await
        .expect("written");
    let (mut backend, _) = listener.accept().await.expect("a connection");
    head(&mut backend).await;
    let endpoint = gateway.backend.pick(&[], &[]).expect("an endpoint");
    backend
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .expect("written");
    head(&mut client).await;
    let mut lease = loop {
        match endpoint.pool.reuse() {
            Some(lease) => break lease,
            None => tokio::task::yield_now().await,
        }
    };
    assert_eq!(
        lease.socket.timeout(),
        Some(socket::DEAD_PEER),
        "a pooled connection has the usual timeout"
    );
    lease.allow_pause(Duration::from_secs(600));
    assert!(lease.socket.timeout() > Some(Duration::from_secs(600)));
}

#[tokio::test]
async fn a_trusted_load_balancer_names_its_client_by_the_proxy_protocol() {
    let gateway = Gateway::with_flags(
        "--proxy-protocol-from=127.0.0.1/32",
        80,
        "/",
        &[],
        &[echo().await],
    );
    let request = "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n";
    let second = "\r\n\r\n\0\r\nQUIT\n";
    for (header, client) in [
        (
            "PROXY TCP4 192.0.2.7 192.0.2.1 50000 80\r\n".to_owned(),
            "192.0.2.7",
        ),
        (
            "PROXY TCP6 2001:db8::7 2001:db8::1 50000 80\r\n".to_owned(),
            "2001:db8::7",
        ),
        ("PROXY UNKNOWN\r\n".to_owned(), "127.0.0.1"),
        (
            format!("{second}\x21\x11\0\x0f\x0a\0\0\x07\x0a\0\0\x01\x01\x01\0\x50\x04\0\0"),
            "10.0.0.7",
        ),
        (format!("{second}\x20\0\0\0"), "127.0.0.1"),
    ] {
        assert_eq!(
            seen(&gateway.raw(&format!("{header}{request}")).await)["headers"]["x-real-ip"],
            client
        );
    }
    for header in [String::new(), format!("PROXY {}", "x".repeat(1070))] {
        assert_eq!(gateway.raw(&format!("{header}{request}")).await, "");
    }
    let untrusting = Gateway::with_flags(
        "--proxy-protocol-from=192.0.2.0/24",
        80,
        "/",
        &[],
        &[echo().await],
    );
    assert_eq!(
        status(
            &untrusting
                .raw(&format!("PROXY TCP4 192.0.2.7 192.0.2.1 1 80\r\n{request}"))
                .await
        ),
        "400"
    );
}
