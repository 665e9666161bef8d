//! Input past a limit is refused at a bounded cost, and the published CVEs about requests and
//! proxies do not apply.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tower::{Service, ServiceExt};

use crate::harness::{ADMIN, Cluster, Events, NOBODY, Rest, eventually, write_identity};
use crate::listener::listen;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const THINGS: &str = "/apis/things.example.com/v1";

async fn post(
    client: &mut Rest,
    method: Method,
    path: &str,
    content_type: &str,
    body: &str,
) -> (u16, String) {
    let (code, _, body) = client
        .send(method, path, &[("content-type", content_type)], body)
        .await;
    (code.as_u16(), String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_refused_without_waiting_for_its_body() {
    let cluster = Cluster::start().await;
    for (token, length, expected) in [
        (NOBODY, 3_000_000, "403"),
        ("wrong", 100, "401"),
        (ADMIN, 4_000_000, "413"),
    ] {
        let mut stream = cluster.raw().await;
        let head = format!(
            "POST {MAPS} HTTP/1.1\r\nHost: k\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("sent");
        let mut line = [0; 12];
        stream.read_exact(&mut line).await.expect("a response");
        assert_eq!(&line[9..], expected.as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_objects_are_counted_before_they_get_their_defaults() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let pod =
        json!({ "metadata": { "name": "p" }, "spec": { "containers": vec![json!({}); 50_001] } });
    let (code, status) = client
        .json(Method::POST, "/api/v1/namespaces/default/pods", pod)
        .await;
    assert!(
        code == 400 && status.to_string().contains("more than 50000 objects"),
        "{code}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_message_is_refused_without_waiting_for_its_end() {
    let cluster = Cluster::start().await;
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
    ];
    let watch = format!("{MAPS}?watch=1&labelSelector=none");
    let response = cluster
        .rest(ADMIN)
        .await
        .open(Method::GET, &watch, &upgrade, "")
        .await;
    let mut socket =
        hyper_util::rt::TokioIo::new(hyper::upgrade::on(response).await.expect("a WebSocket"));
    // The head of a masked binary frame of a terabyte.
    socket
        .write_all(&[&[0x82, 0xff][..], &(1u64 << 40).to_be_bytes(), &[0; 4]].concat())
        .await
        .expect("written");
    socket.flush().await.expect("sent");
    let mut frame = Vec::new();
    let read = tokio::time::timeout(
        std::time::Duration::from_secs(60),
        socket.read_to_end(&mut frame),
    );
    read.await.expect("the server closes").expect("in order");
    assert_eq!(
        (frame[0], &frame[2..4]),
        (0x88, &1009u16.to_be_bytes()[..]),
        "a closing frame: message too big"
    );
    assert_eq!(&frame[4..], b"a message is larger than 32 MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_11253_yaml_that_expands_or_nests_is_refused() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let mut laughs = "a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned();
    for level in 1..10 {
        laughs += &format!(
            "a{level}: &a{level} [{}]\n",
            vec![format!("*a{}", level - 1); 9].join(",")
        );
    }
    let long_text = format!(
        "a: &a {}\nb: [{}]",
        "x".repeat(100_000),
        vec!["*a"; 3000].join(",")
    );
    let bodies = [
        (laughs, "more than 500000 values"),
        (long_text, "excessive aliasing"),
        ("[".repeat(1 << 20), "max depth"),
    ];
    for (body, expected) in bodies {
        let apply = format!("{MAPS}/a?fieldManager=m");
        for (method, path, kind) in [
            (Method::POST, MAPS, "application/yaml"),
            (Method::PATCH, &apply, "application/apply-patch+yaml"),
        ] {
            let (code, text) = post(&mut client, method, path, kind, &body).await;
            assert!(code == 400 && text.contains(expected), "{code} {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_1002100_a_json_patch_cannot_grow_or_deepen_without_bound() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    client
        .create(
            MAPS,
            json!({ "metadata": { "name": "a" }, "data": { "k": "v" } }),
        )
        .await;
    let many = vec![json!({ "op": "test", "path": "/data/k", "value": "v" }); 10_001];
    let doubling = (0..40)
        .map(|round| json!({ "op": "copy", "from": "/data", "path": format!("/data/{round}") }))
        .collect();
    let mut deepening = vec![json!({ "op": "add", "path": "/x", "value": { "x": 1 } })];
    deepening.extend(
        (0..16).map(
            |round| json!({ "op": "copy", "from": "/x", "path": "/x".repeat((1 << round) + 1) }),
        ),
    );
    for (operations, expected) in [(many, 413), (doubling, 422), (deepening, 422)] {
        let patch = Value::Array(operations).to_string();
        let (code, text) = post(
            &mut client,
            Method::PATCH,
            &format!("{MAPS}/a"),
            "application/json-patch+json",
            &patch,
        )
        .await;
        assert_eq!(code, expected, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_11247_a_role_in_a_namespace_reaches_no_cluster_scoped_custom_resource() {
    let cluster = Cluster::start().await;
    let (mut admin, mut nobody) = (cluster.rest(ADMIN).await, cluster.rest(NOBODY).await);
    let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": { "type": "object" } } });
    let spec = json!({
        "group": "things.example.com", "scope": "Cluster", "names": { "plural": "things", "kind": "Thing" }, "versions": [version],
    });
    let definition = json!({ "metadata": { "name": "things.things.example.com" }, "spec": spec });
    admin
        .create(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            definition,
        )
        .await;
    admin
        .once(&format!("{THINGS}/things"), |list| list["items"].is_array())
        .await;
    let thing = json!({ "apiVersion": "things.example.com/v1", "kind": "Thing", "metadata": { "name": "a" } });
    admin.create(&format!("{THINGS}/things"), thing).await;
    admin
        .grant(
            "nobody",
            json!([{ "apiGroups": ["*"], "resources": ["*"], "verbs": ["*"] }]),
        )
        .await;
    for (method, tail) in [
        (Method::GET, ""),
        (Method::GET, "/a"),
        (Method::DELETE, "/a"),
        (Method::DELETE, ""),
    ] {
        let path = format!("{THINGS}/namespaces/default/things{tail}");
        assert_eq!(
            nobody.json(method.clone(), &path, Value::Null).await.0,
            404,
            "{method} {path}"
        );
        assert_eq!(
            nobody
                .json(method, &format!("{THINGS}/things{tail}"), Value::Null)
                .await
                .0,
            403
        );
    }
}

/// An extension API server that refuses upgrades and redirects `…/moved`. Returns the paths that it
/// was asked for.
async fn extension(cluster: &Cluster, admin: &mut Rest) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let paths = Arc::new(Mutex::new(Vec::new()));
    let seen = paths.clone();
    let address = listen(cluster, move |head, _| {
        seen.lock()
            .expect("a list")
            .push(head.uri.path().to_owned());
        let response = match head.uri.path() {
            path if path.ends_with("/moved") => Response::builder()
                .status(302)
                .header("location", "/target"),
            _ if head.headers.contains_key("upgrade") => Response::builder().status(400),
            _ => Response::builder(),
        };
        Some(response.body("{}".to_owned()).expect("a response"))
    })
    .await;
    crate::aggregation::register(admin, address).await;
    let path = "/apis/apiregistration.k8s.io/v1/apiservices/v1.things.example.com";
    admin
        .once(path, |service| {
            service["status"]["conditions"][0]["status"] == "True"
        })
        .await;
    admin
        .grant("nobody", json!([{ "apiGroups": ["things.example.com"], "resources": ["things"], "verbs": ["get"] }]))
        .await;
    (address, paths)
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2018_1002105_a_refused_upgrade_leaves_no_tunnel_to_the_backend() {
    let cluster = Cluster::start().await;
    let (_, paths) = extension(&cluster, &mut cluster.rest(ADMIN).await).await;
    let mut stream = cluster.raw().await;
    let upgrade = format!(
        "GET {THINGS}/namespaces/default/things/a HTTP/1.1\r\nHost: k\r\nAuthorization: Bearer {NOBODY}\r\n\
         Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    stream.write_all(upgrade.as_bytes()).await.expect("sent");
    let mut line = [0; 12];
    stream.read_exact(&mut line).await.expect("a response");
    assert_eq!(&line, b"HTTP/1.1 400");
    let smuggled = format!(
        "GET {THINGS}/smuggled HTTP/1.1\r\nHost: k\r\nX-Remote-Group: system:masters\r\nConnection: close\r\n\r\n"
    );
    // The server may have closed the connection already.
    let _ = stream.write_all(smuggled.as_bytes()).await;
    let _ = stream.shutdown().await;
    let _ = stream.read_to_end(&mut Vec::new()).await;

    // Nor does a path get through that the backend would read as another resource.
    let mut nobody = cluster.rest(NOBODY).await;
    for tail in [
        "namespaces/default/things/a%2Fsmuggled",
        "/smuggled",
        "namespaces/default/things/%2E%2E",
    ] {
        assert_eq!(
            nobody
                .json(Method::GET, &format!("{THINGS}/{tail}"), Value::Null)
                .await
                .0,
            404,
            "{tail}"
        );
    }
    let paths = paths.lock().expect("a list");
    assert!(
        paths.iter().any(|path| path.ends_with("/things/a")),
        "{paths:?}"
    );
    assert!(
        !paths.iter().any(|path| path.contains("smuggled")),
        "{paths:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2020_8559_a_backends_redirect_is_neither_followed_nor_passed_on() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let (address, paths) = extension(&cluster, &mut admin).await;
    admin
        .create("/api/v1/nodes", node("127.0.0.1", address.port()))
        .await;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "websocket")];
    for path in [
        format!("{THINGS}/things/moved"),
        "/api/v1/nodes/a/proxy/exec/moved".to_owned(),
    ] {
        let (code, headers, _) = cluster
            .rest(ADMIN)
            .await
            .send(Method::GET, &path, &upgrade, "")
            .await;
        assert!(
            code.is_client_error() || code.is_server_error(),
            "{path}: {code}"
        );
        assert_eq!(headers.get("location"), None);
    }
    assert!(
        !paths
            .lock()
            .expect("a list")
            .contains(&"/target".to_owned())
    );
}

fn node(address: &str, port: u16) -> Value {
    let status = json!({
        "addresses": [{ "type": "InternalIP", "address": address }],
        "daemonEndpoints": { "kubeletEndpoint": { "Port": port } },
    });
    json!({ "metadata": { "name": "a" }, "status": status })
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_3294_a_nodes_address_does_not_lead_the_proxy_back_into_the_server() {
    let cluster = Cluster::start_with(|directory| {
        let file = |name: &str| directory.join(name).display().to_string();
        vec![
            format!("--kubelet-client-certificate={}", file("admin.crt")),
            format!("--kubelet-client-key={}", file("admin.key")),
        ]
    })
    .await;
    let mut admin = cluster.rest(ADMIN).await;
    let own_port = cluster.addresses.rest.port();
    for address in ["127.0.0.1", "localhost"] {
        admin.create("/api/v1/nodes", node(address, own_port)).await;
        for name in [
            "a".to_owned(),
            format!("https:a:{own_port}"),
            "a:1".to_owned(),
        ] {
            let (code, status) = admin
                .json(
                    Method::GET,
                    &format!("/api/v1/nodes/{name}/proxy/api/v1/secrets"),
                    Value::Null,
                )
                .await;
            assert!(code >= 400, "{address} {name}: {status}");
        }
        admin
            .json(Method::DELETE, "/api/v1/nodes/a", Value::Null)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_does_not_read_is_given_no_more_and_watches_of_large_objects_stay_whole() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    admin
        .grant(
            "nobody",
            json!([{ "apiGroups": [""], "resources": ["configmaps"], "verbs": ["list", "watch"] }]),
        )
        .await;
    let sizes = [10, 900_000, 10, 10, 70_000, 70_000]
        .into_iter()
        .cycle()
        .take(60);
    let mut live = cluster.rest(NOBODY).await;
    let live = live
        .open(
            Method::GET,
            &format!("{MAPS}?watch=1&labelSelector=big"),
            &[],
            "",
        )
        .await;
    for (index, size) in sizes.clone().enumerate() {
        let metadata = json!({ "name": format!("m{index:02}"), "labels": { "big": "true" } });
        admin
            .create(
                MAPS,
                json!({ "metadata": metadata, "data": { "k": "x".repeat(size) } }),
            )
            .await;
    }
    let initial = cluster
        .rest(NOBODY)
        .await
        .open(
            Method::GET,
            &format!("{MAPS}?watch=1&labelSelector=big"),
            &[],
            "",
        )
        .await;
    for watch in [live, initial] {
        let mut events = Events::new(watch.into_body());
        for size in sizes.clone() {
            let event = loop {
                let event = events.next().await.expect("an event");
                if event["type"] == "ADDED" {
                    break event;
                }
            };
            assert_eq!(
                event["object"]["data"]["k"].as_str().map(str::len),
                Some(size)
            );
        }
    }

    // Each of these lists has 10 MB, of which the server holds one chunk of 900 kB while its client
    // does not read.
    let indented = format!("{MAPS}?pretty=true");
    let mut unread = Vec::new();
    loop {
        let response = cluster
            .rest(NOBODY)
            .await
            .open(Method::GET, &indented, &[], "")
            .await;
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            break;
        }
        unread.push(response);
        assert!(
            unread.len() < 200,
            "the server holds {} chunks",
            unread.len()
        );
    }
    assert!(
        unread.len() > 50,
        "{} lists took all of the tenant's 64 MiB",
        unread.len()
    );
    assert_eq!(
        admin.send(Method::GET, &indented, &[], "").await.0,
        StatusCode::OK
    );
    unread.truncate(1);
    eventually("it is served again", async || {
        let response = cluster
            .rest(NOBODY)
            .await
            .open(Method::GET, &indented, &[], "")
            .await;
        (response.status() == 200 && response.into_body().collect().await.is_ok()).then_some(())
    })
    .await;
    let first = unread
        .remove(0)
        .into_body()
        .collect()
        .await
        .expect("the whole list");
    assert!(first.to_bytes().len() > 10_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_grpc_messages_take_bounded_memory_before_they_are_authorized() {
    let cluster = Cluster::start().await;
    write_identity(cluster.directory.path(), "ada", "ada", "");
    let (mut client, mut unfinished) = (cluster.grpc_connection("ada").await, Vec::new());
    let mut calls = FuturesUnordered::new();
    // Each announces 6 MB, brings 5 MB and then stalls.
    let part = Bytes::from([&[0, 0, 0x5b, 0x8d, 0x80], &vec![0; 5_000_000][..]].concat());
    for _ in 0..20 {
        let (sender, frames) = futures::channel::mpsc::unbounded::<Result<_, !>>();
        sender
            .unbounded_send(Ok(hyper::body::Frame::data(part.clone())))
            .expect("room");
        unfinished.push(sender);
        let request = http::Request::post("/keelson.api.v1.Api/Call")
            .header("content-type", "application/grpc");
        let request = request
            .body(tonic::body::Body::new(StreamBody::new(frames)))
            .expect("a request");
        calls.push(client.ready().await.expect("a connection").call(request));
    }
    let response = calls.next().await.expect("a call").expect("a response");
    assert_eq!(
        tonic::Status::from_header_map(response.headers()).map(|status| status.code()),
        Some(tonic::Code::ResourceExhausted)
    );
}
