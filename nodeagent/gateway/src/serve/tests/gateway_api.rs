//! The filters for CORS and mirrors, and forwarded TCP and UDP ports.

use keelson_routing::plan::plan_forwards;
use keelson_wait::eventually;
use tokio::net::UdpSocket;

use super::site::{Site, exchange, object, request, with_route};
use super::*;

fn rule(filters: &Value) -> Value {
    json!([{ "filters": filters, "backendRefs": [{ "name": "web", "port": 80 }] }])
}

fn mirror(name: &str, percent: u8) -> Value {
    json!({ "type": "RequestMirror", "requestMirror": { "backendRef": { "name": name, "port": 80 }, "percent": percent } })
}

#[tokio::test]
async fn the_cors_filter_responds_to_preflights_and_repeats_what_a_star_allows() {
    let cors = json!({ "allowOrigins": ["https://*.shop.test", "http://b.test:80"], "allowMethods": ["*"],
        "allowHeaders": ["a", "b"], "exposeHeaders": ["*"], "allowCredentials": true });
    let site = Site::with_rules(rule(&json!([{ "type": "CORS", "cors": cors }]))).await;
    for (origin, is_allowed) in [
        ("https://a.b.shop.test", true),
        ("http://b.test", true),
        ("https://shop.test", false),
        ("http://a.shop.test", false),
        ("https://a.shop.test:8443", false),
        ("https://other.test/.shop.test", false),
    ] {
        let got = site
            .send(
                "OPTIONS /",
                &[("origin", origin), ("access-control-request-method", "PUT")],
            )
            .await;
        let headers = [
            "allow-origin",
            "allow-methods",
            "allow-headers",
            "allow-credentials",
            "max-age",
        ];
        let expected =
            [origin, "PUT", "a, b", "true", "5"].map(|value| is_allowed.then_some(value));
        assert_eq!(
            (
                got.status.as_u16(),
                headers.map(|it| got.header(&format!("access-control-{it}")))
            ),
            (204, expected)
        );
        assert_eq!(
            (
                got.header("access-control-expose-headers"),
                got.header("vary")
            ),
            (None, Some("Origin"))
        );
        // WebDAV clients send such requests, which are no preflights.
        let got = site.send("OPTIONS /", &[("origin", origin)]).await;
        assert_eq!(
            (
                got.seen()["method"].as_str(),
                got.header("access-control-allow-origin")
            ),
            (Some("OPTIONS"), expected[0])
        );
    }
}

#[tokio::test]
async fn a_mirror_gets_the_whole_request_and_one_that_hangs_holds_up_nothing() {
    let edit = json!({ "type": "RequestHeaderModifier", "requestHeaderModifier": { "set": [{ "name": "a", "value": "1" }] } });
    let mut foreign = mirror("foreign", 100);
    foreign["requestMirror"]["backendRef"]["namespace"] = "bank".into();
    let site = Site::with_rules(rule(&json!([
        mirror("copy", 100),
        mirror("never", 0),
        foreign,
        edit
    ])))
    .await;
    let upload = async |bytes: usize| {
        let body = Full::from([vec![b'x'; bytes - 1], vec![b'!']].concat());
        let got = exchange(
            site.connect(false).await,
            request("POST /a?b", &[]).map(|_| body),
        )
        .await;
        assert_eq!(
            (&got.seen()["service"], &got.seen()["mark"]),
            (&json!("web"), &json!(bytes - 1))
        );
    };
    upload(1 << 20).await;
    eventually("the copy arrives", async || {
        site.backends.last.lock().contains_key("copy")
    })
    .await;
    let mut last = site.backends.last.lock().clone();
    last.get_mut("copy").expect("a request")["service"] = "web".into();
    assert_eq!(
        (last.len(), &last["copy"], &last["copy"]["headers"]["a"]),
        (2, &last["web"], &json!("1"))
    );

    // It accepts connections, and reads nothing. Ten times the allowance, in bytes and in requests,
    // still pass.
    let (_deaf, address) = bind().await;
    site.backend("copy").set(Default::default(), [address], "");
    upload(160 << 20).await;
    for _ in 0..2560 {
        assert_eq!(site.send("GET /", &[]).await.status, 200);
    }
    assert!(
        site.server.routes.load().allowances["shop"]
            .take(64 << 10)
            .is_none()
    );
}

/// Puts one listener and its route in force, and returns the backend that has all the weight.
pub fn forwarding(protocol: &str, port: u16, server: &Server) -> Arc<Backend> {
    let mut objects = with_route(Objects::default(), &json!([]));
    let listeners = json!([{ "name": "a", "protocol": protocol, "port": port }]);
    objects.gateways = vec![object(
        "Gateway",
        json!({ "gatewayClassName": "a", "listeners": listeners }),
    )];
    let backends =
        json!([{ "name": "unused", "port": 1, "weight": 0 }, { "name": "web", "port": 1 }]);
    let route = object(
        &format!("{protocol}Route"),
        json!({ "parentRefs": [{ "name": "a" }], "rules": [{ "backendRefs": backends }] }),
    );
    let forwards = plan_forwards(
        &objects,
        &[route],
        &mut plan(&objects, &[], &Default::default(), &Default::default()),
    )
    .forwards;
    let mut routes = Routes {
        forwards,
        ..Routes::default()
    };
    routes.add_backends(&Routes::default());
    let backend = routes.backends[&ObjectKey::new("shop", "web")][0].1.clone();
    server.routes.store(Arc::new(routes));
    backend
}

#[tokio::test]
async fn a_tcp_backend_may_speak_first_and_respond_after_the_client_has_ended() {
    let (server, (endpoint, address)) = (server(""), bind().await);
    let backend = forwarding("TCP", 7000, &server);
    let socket = listener::bind(LOOPBACK.into(), 0).expect("a free port");
    let listener = Listener::on(&server, &tokio::runtime::Handle::current(), socket, 7000)
        .expect("it listens");
    let connect = || TcpStream::connect(listener.address);
    backend.set(Default::default(), [], "");
    assert_eq!(
        connect()
            .await
            .expect("it listens")
            .read(&mut [0])
            .await
            .expect("an end"),
        0
    );

    backend.set(Default::default(), [address], "");
    let (mut client, mut text) = (connect().await.expect("it listens"), String::new());
    let (mut accepted, _) = endpoint.accept().await.expect("a connection");
    accepted.write_all(b"220\r\n\r\n").await.expect("written");
    assert_eq!(head(&mut client).await, "220\r\n\r\n");
    client
        .write_all(b"QUIT")
        .await
        .and(client.shutdown().await)
        .expect("written");
    accepted
        .read_to_string(&mut text)
        .await
        .and(accepted.write_all(b" 221").await)
        .expect("both ways");
    drop(accepted);
    client.read_to_string(&mut text).await.expect("the rest");
    assert_eq!(text, "QUIT 221");
}

#[tokio::test]
async fn a_udp_client_stays_with_its_endpoint_while_that_is_one_and_hears_from_the_address_it_asked()
 {
    let (server, runtime) = (server(""), tokio::runtime::Handle::current());
    let listener = udp::Listener::open(&server, &runtime, None, 0).expect("a free port");
    let backend = forwarding("UDP", listener.address.port(), &server);
    let mut endpoints = Vec::new();
    for number in 0..2 {
        let socket = UdpSocket::bind((LOOPBACK, 0)).await.expect("a free port");
        endpoints.push(socket.local_addr().expect("bound"));
        tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok((size, client)) = socket.recv_from(&mut buffer).await {
                buffer[0] = number;
                socket.send_to(&buffer[..size], client).await.expect("sent");
            }
        });
    }
    backend.set(Default::default(), endpoints.clone(), "");
    let client = UdpSocket::bind((LOOPBACK, 0)).await.expect("a free port");
    client
        .connect(("127.0.0.2", listener.address.port()))
        .await
        .expect("connected");
    let ask = async |size: usize| {
        let mut buffer = vec![7; 1 << 16];
        client.send(&buffer[..size]).await.expect("sent");
        assert_eq!(client.recv(&mut buffer).await.expect("a response"), size);
        usize::from(buffer[0])
    };
    let first = ask(1).await;
    assert_eq!([ask(65_507).await, ask(512).await], [first; 2]);
    backend.set(Default::default(), [endpoints[1 - first]], "");
    eventually("the flow moves to the other endpoint", async || {
        ask(1).await != first
    })
    .await;
}
