//! The data plane between real sockets on loopback.

mod backend_tls;
mod bad_input;
mod beside_nginx;
mod client_certificates;
mod cut_short;
mod gateway_api;
mod middleware;
mod moving_over;
mod protocols;
mod published;
mod site;
mod stopping;
mod tenants;
mod vouching;

use std::net::{Ipv4Addr, SocketAddr};

use base64::Engine as _;
use bytes::Bytes;
use clap::Parser as _;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_routing::plan::{Objects, plan};
use keelson_routing::table::Site;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::backend::Backend;
use super::listener::Listener;
use super::*;

const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// Serves one Ingress of the host `shop.test`.
struct Gateway {
    server: Arc<Server>,
    backend: Arc<Backend>,
    listener: Listener,
}

fn server(flags: &str) -> Arc<Server> {
    let flags = format!(
        "gateway --kubeconfig=none --hostname-override=a --node-ip=127.0.0.1 --access-log=false {flags}"
    );
    Server::new(
        &Options::parse_from(flags.split_whitespace()),
        &Metrics::new("gateway"),
        Shutdown::new(),
    )
}

impl Gateway {
    fn new(annotations: &[(&str, &str)], endpoints: &[SocketAddr]) -> Gateway {
        Gateway::at(80, "/", annotations, endpoints)
    }

    /// What the table has for `port` is served on a free one.
    fn at(
        port: u16,
        path: &str,
        annotations: &[(&str, &str)],
        endpoints: &[SocketAddr],
    ) -> Gateway {
        Gateway::with_flags("", port, path, annotations, endpoints)
    }

    fn with_flags(
        flags: &str,
        port: u16,
        path: &str,
        annotations: &[(&str, &str)],
        endpoints: &[SocketAddr],
    ) -> Gateway {
        let server = server(flags);
        let annotations = annotations
            .iter()
            .map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), json!(value)));
        let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
        let paths =
            json!([{ "path": path, "pathType": "ImplementationSpecific", "backend": backend }]);
        let ingress = json!({
            "metadata": { "namespace": "shop", "name": "web", "annotations": annotations.collect::<Value>() },
            "spec": { "ingressClassName": "ours", "rules": [{ "host": "shop.test", "http": { "paths": paths } }] },
        });
        let mut table = plan(
            &site::objects(&[ingress]),
            &[],
            &Default::default(),
            &Default::default(),
        )
        .table;
        let frontend = table
            .frontends
            .remove(&Site {
                address: None,
                port,
            })
            .expect("a port of Ingresses");
        table.frontends.insert(
            Site {
                address: None,
                port: 0,
            },
            frontend,
        );
        let target = table
            .rules()
            .find_map(|rule| rule.backends.first()?.target.clone())
            .expect("a backend");
        let backend = Arc::new(Backend::default());
        backend.set(
            target.protocol.unwrap_or_default(),
            endpoints.iter().copied(),
            "uid",
        );
        server.routes.store(Arc::new(Routes {
            table,
            backends: [(
                target.service.clone(),
                vec![(
                    BackendKey {
                        target,
                        purpose: Purpose::Tcp,
                    },
                    backend.clone(),
                )],
            )]
            .into(),
            ..Routes::default()
        }));
        let listener = Listener::open(
            &server,
            &tokio::runtime::Handle::current(),
            Some(LOOPBACK.into()),
            0,
        );
        Gateway {
            server,
            backend,
            listener: listener.expect("a free port"),
        }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.listener.address)
            .await
            .expect("it listens")
    }

    /// All that comes back until the connection ends.
    async fn raw(&self, request: &str) -> String {
        let (mut stream, mut response) = (self.connect().await, Vec::new());
        // The server may reject it before all is written, and by a reset.
        let _ = stream.write_all(request.as_bytes()).await;
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8_lossy(&response).into_owned()
    }

    /// `rest` are further headers, each with its line break.
    async fn ask(&self, method_and_path: &str, rest: &str) -> String {
        self.raw(&format!(
            "{method_and_path} HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n{rest}\r\n"
        ))
        .await
    }
}

fn status(response: &str) -> &str {
    response.get(9..12).unwrap_or(response)
}

/// What [`echo`] saw.
fn seen(response: &str) -> Value {
    let json = response
        .find('{')
        .zip(response.rfind('}'))
        .map(|(first, last)| &response[first..=last]);
    serde_json::from_str(json.unwrap_or(response)).unwrap_or_else(|_| panic!("no echo: {response}"))
}

async fn bind() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    (listener, address)
}

/// Reads up to an empty line.
async fn head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.expect("more of the head").into());
    }
    head
}

/// A backend of both versions of HTTP that responds with the request as JSON, and with a trailer.
async fn echo() -> SocketAddr {
    let (listener, address) = bind().await;
    tokio::spawn(async move {
        while let Ok((stream, client)) = listener.accept().await {
            tokio::spawn(serve_echo(Box::new(stream), address, client));
        }
    });
    address
}

async fn serve_echo(stream: Box<dyn dial::Stream>, own: SocketAddr, client: SocketAddr) {
    let service = service_fn(move |request: Request<Incoming>| async move {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        assert_eq!(
            parts.headers.len(),
            parts.headers.keys_len(),
            "a header is there twice"
        );
        let headers: Value = parts
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), json!(value.to_str().ok())))
            .collect();
        let seen = json!({ "uri": parts.uri.to_string(), "headers": headers, "body": String::from_utf8_lossy(&body),
            "own": own, "client": client });
        let trailers = HeaderMap::from_iter([(
            http::HeaderName::from_static("grpc-status"),
            http::HeaderValue::from(0),
        )]);
        let trailers = std::future::ready(
            (parts.version == http::Version::HTTP_2).then_some(Ok::<_, !>(trailers)),
        );
        Ok::<_, hyper::Error>(Response::new(
            Full::new(Bytes::from(seen.to_string())).with_trailers(trailers),
        ))
    });
    let _ = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

#[tokio::test]
async fn a_backend_learns_the_client_from_the_gateway_alone() {
    let gateway = Gateway::new(&[], &[echo().await]);
    let forged = "X-Forwarded-For: 192.0.2.1\r\nX_Real_IP: 192.0.2.1\r\nForwarded: for=x\r\nProxy: x\r\nX-Scheme: https\r\n\
        Connection: secret, host\r\nSecret: 1\r\nCookie: a=1\r\nCookie: b=2\r\n";
    let first = seen(&gateway.ask("GET /a/../b%2Fc?d", forged).await);
    let expected = json!({ "host": "shop.test", "cookie": "a=1; b=2", "x-forwarded-for": "127.0.0.1", "x-real-ip": "127.0.0.1",
        "x-scheme": "http", "x-forwarded-proto": "http", "x-forwarded-host": "shop.test", "x-forwarded-port": "0" });
    assert_eq!(
        (&first["uri"], &first["headers"]),
        (&json!("/b%2Fc?d"), &expected)
    );
    assert_eq!(
        seen(&gateway.ask("GET /", "").await)["client"],
        first["client"],
        "the connection is used again"
    );
}

#[tokio::test]
async fn an_endpoint_that_refuses_costs_no_request() {
    // Bound and not listening, so that nobody else gets the port.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind((LOOPBACK, 0).into()).expect("a free port");
    let refusing = socket.local_addr().expect("bound");
    let gateway = Gateway::new(&[], &[refusing, echo().await]);
    for _ in 0..3 {
        assert_eq!(
            seen(&gateway.ask("POST /", "Content-Length: 2\r\n\r\n").await)["body"],
            "\r\n"
        );
    }
    for (endpoints, expected) in [(vec![refusing], "502"), (vec![], "503")] {
        gateway.backend.set(Default::default(), endpoints, "uid");
        assert_eq!(status(&gateway.ask("GET /", "").await), expected);
    }
}

#[tokio::test]
async fn only_a_replayable_request_is_sent_again_when_an_idle_connection_fails() {
    for (method, expected) in [("GET", "204"), ("POST", "502")] {
        // It responds once on each connection, and closes it on the second request.
        let (listener, address) = bind().await;
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                head(&mut stream).await;
                stream
                    .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                    .await
                    .expect("written");
                let _ = stream.read_u8().await;
            }
        });
        let gateway = Gateway::new(&[], &[address]);
        assert_eq!(status(&gateway.ask("GET /", "").await), "204");
        assert_eq!(
            status(&gateway.ask(&format!("{method} /"), "").await),
            expected
        );
    }
}

#[tokio::test]
async fn a_request_on_an_idle_connection_to_a_lost_machine_goes_to_another_endpoint() {
    let (listener, lost) = bind().await;
    let gateway = Gateway::new(
        &[("proxy-connect-timeout", "1"), ("proxy-read-timeout", "30")],
        &[lost],
    );
    let respond_once = async {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        head(&mut stream).await;
        stream
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .await
            .expect("written");
        stream
    };
    let (response, stream) = tokio::join!(gateway.ask("GET /", ""), respond_once);
    assert_eq!(status(&response), "204");
    // BPF's "return 0": the socket takes no more packets, and so acknowledges none.
    socket2::SockRef::from(&stream)
        .attach_filter(&[socket2::SockFilter::new(6, 0, 0, 0)])
        .expect("a filter");
    gateway
        .backend
        .set(Default::default(), [lost, echo().await], "uid");
    for _ in 0..2 {
        assert_eq!(status(&gateway.ask("GET /", "").await), "200");
    }
}

#[tokio::test]
async fn annotations_redirect_rewrite_and_limit() {
    let endpoints = [echo().await];
    for (annotation, request, expected) in [
        (
            ("force-ssl-redirect", "true"),
            "GET /a?b",
            "location: https://shop.test/a?b",
        ),
        (
            ("permanent-redirect", "https://new.test$request_uri"),
            "GET /a?b",
            "location: https://new.test/a?b",
        ),
        (
            ("app-root", "/app"),
            "GET /",
            "location: http://shop.test/app",
        ),
        (
            ("whitelist-source-range", "192.0.2.0/24"),
            "GET /",
            "403 Forbidden",
        ),
        (
            ("whitelist-source-range", "192.0.2.0/24, 127.0.0.1"),
            "GET /",
            "200 OK",
        ),
        (
            ("denylist-source-range", "127.0.0.0/8"),
            "GET /",
            "403 Forbidden",
        ),
        (("auth-url", "auth.test"), "GET /", "503 Service"),
        (
            ("upstream-vhost", "inner.test"),
            "GET /",
            r#""host":"inner.test""#,
        ),
    ] {
        let response = Gateway::new(&[annotation], &endpoints)
            .ask(request, "")
            .await;
        assert!(response.contains(expected), "{annotation:?}: {response}");
    }
    let gateway = Gateway::at(
        80,
        "/api(/|$)(.*)",
        &[("rewrite-target", "/$2"), ("proxy-body-size", "4")],
        &endpoints,
    );
    assert_eq!(
        seen(&gateway.ask("GET /api/users?id=1", "").await)["uri"],
        "/users?id=1"
    );
    for (body, expected) in [
        ("Content-Length: 4\r\n\r\nab", "200"),
        ("Content-Length: 5\r\n", "413"),
        (
            "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n3\r\ndef\r\n0\r\n",
            "413",
        ),
    ] {
        assert_eq!(
            status(&gateway.ask("POST /api", body).await),
            expected,
            "{body}"
        );
    }
}

#[tokio::test]
async fn a_cookie_keeps_a_client_with_its_endpoint_while_that_is_there() {
    let endpoints = [echo().await, echo().await];
    let gateway = Gateway::new(
        &[("affinity", "cookie"), ("session-cookie-name", "route")],
        &endpoints,
    );
    let first = gateway.ask("GET /", "").await;
    let cookie = first
        .split("set-cookie: ")
        .nth(1)
        .and_then(|rest| rest.split(';').next())
        .expect("a cookie");
    let cookie = format!("Cookie: a=b; {cookie}\r\n");
    for _ in 0..3 {
        assert_eq!(
            seen(&gateway.ask("GET /", &cookie).await)["own"],
            seen(&first)["own"]
        );
    }
    let others = endpoints
        .into_iter()
        .filter(|address| json!(address) != seen(&first)["own"]);
    gateway.backend.set(Default::default(), others, "uid");
    assert!(
        gateway
            .ask("GET /", &cookie)
            .await
            .contains("set-cookie: route=")
    );
}

#[tokio::test]
async fn basic_authentication_knows_the_hashes_of_htpasswd() {
    let gateway = Gateway::new(
        &[("auth-type", "basic"), ("auth-secret", "users")],
        &[echo().await],
    );
    assert_eq!(status(&gateway.ask("GET /", "").await), "503");
    // These hashes were made by `htpasswd` with -m, -B and -s.
    let file = "ann:$apr1$8vPRt9dh$swLHVVHOV5iaHo2YFciZ10\n\
        bob:$2y$05$qDqJOfIssKAyaU4IFlkqTOTr.hps8wt7ij065eePME0ub7icVybOu\ncy:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";
    let users = [(
        ObjectKey::new("shop", "users"),
        Arc::new(Users::new(file.as_bytes())),
    )]
    .into();
    gateway.server.secrets.store(Arc::new(Secrets {
        users,
        ..Secrets::default()
    }));
    assert!(
        gateway
            .ask("GET /", "")
            .await
            .contains("www-authenticate: Basic")
    );
    for right in [
        "ann:a rather long password, this",
        "bob:secret",
        "cy:secret",
        "bob:secret",
    ] {
        for (credentials, expected) in [
            (right.to_owned(), "200"),
            (format!("{right}!"), "401"),
            (format!("x{right}"), "401"),
        ] {
            let header = format!(
                "Authorization: Basic {}\r\n",
                base64::engine::general_purpose::STANDARD.encode(&credentials)
            );
            assert_eq!(
                status(&gateway.ask("GET /", &header).await),
                expected,
                "{credentials}"
            );
        }
    }
}
