//! What one connection to the REST listener may take, and how it ends.

use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::harness::{ADMIN, Cluster, Events, eventually};
use crate::listener::listen;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

// RFC 9113, sections 6 and 7.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const REFUSED_STREAM: u32 = 7;

/// A client that does not heed the server's settings.
struct Frames(TlsStream<TcpStream>);

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [
        &(payload.len() as u32).to_be_bytes()[1..],
        &[kind, flags],
        &stream.to_be_bytes(),
        payload,
    ]
    .concat()
}

/// As literals of fewer than 127 bytes (RFC 7541, section 6.2.2).
fn head(method: &str, path: &str) -> Vec<u8> {
    let headers = [
        (":method", method),
        (":scheme", "https"),
        (":authority", "localhost"),
        (":path", path),
        ("content-type", "application/yaml"),
    ];
    let literal = |(name, value): (&str, &str)| {
        [
            &[0, name.len() as u8],
            name.as_bytes(),
            &[value.len() as u8],
            value.as_bytes(),
        ]
        .concat()
    };
    headers.map(literal).concat()
}

impl Frames {
    async fn open(cluster: &Cluster) -> Frames {
        let mut client = Frames(cluster.raw_http2().await);
        client
            .send(
                &[
                    &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..],
                    &frame(SETTINGS, 0, 0, &[]),
                ]
                .concat(),
            )
            .await;
        client
    }

    /// The server may have hung up, which the next read shows.
    async fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes).await;
        let _ = self.0.flush().await;
    }

    /// The kind, stream and payload of the next frame of one of these kinds. None: the connection
    /// has ended.
    async fn next_of(&mut self, kinds: &[u8]) -> Option<(u8, u32, Vec<u8>)> {
        let reading = async {
            loop {
                let [high, middle, low, kind] = self.0.read_u32().await.ok()?.to_be_bytes();
                let (_flags, stream) =
                    (self.0.read_u8().await.ok()?, self.0.read_u32().await.ok()?);
                let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
                self.0.read_exact(&mut payload).await.ok()?;
                if kinds.contains(&kind) {
                    return Some((kind, stream, payload));
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), reading)
            .await
            .expect("a frame within a minute")
    }
}

/// The status line's code, or None if the connection ends without one.
async fn status_of(cluster: &Cluster, request: &str) -> Option<u16> {
    let (mut stream, mut line) = (cluster.raw().await, [0; 12]);
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.flush().await;
    stream.read_exact(&mut line).await.ok()?;
    std::str::from_utf8(&line[9..]).ok()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_has_as_many_streams_as_the_flag_says() {
    let mut cluster = Cluster::start().await;
    for limit in [100, 7] {
        let (mut client, watch) = (
            Frames::open(&cluster).await,
            head("GET", &format!("{MAPS}?watch=1")),
        );
        let requests = (0..10 * limit)
            .map(|number| frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, &watch));
        client.send(&requests.collect::<Vec<_>>().concat()).await;
        let mut served = 0;
        for _ in 0..10 * limit {
            match client
                .next_of(&[HEADERS, RST_STREAM])
                .await
                .expect("a response to each")
            {
                (HEADERS, ..) => served += 1,
                (_, _, reason) => assert_eq!(reason, REFUSED_STREAM.to_be_bytes()),
            }
        }
        assert_eq!(served, limit);
        if limit == 100 {
            drop(client);
            cluster
                .flags
                .push("--http2-max-streams-per-connection=7".to_owned());
            cluster.restart().await;
        }
    }
}

/// RUSTSEC-2026-0258.
#[tokio::test(flavor = "multi_thread")]
async fn empty_data_frames_that_nobody_reads_are_not_kept() {
    let cluster = Cluster::start().await;
    let mut client = Frames::open(&cluster).await;
    client
        .send(&frame(
            HEADERS,
            END_HEADERS,
            1,
            &head("GET", &format!("{MAPS}?watch=1")),
        ))
        .await;
    client.next_of(&[HEADERS]).await.expect("a watch");
    let resident = || {
        let pages = std::fs::read_to_string("/proc/self/statm").expect("the kernel's figures");
        pages
            .split(' ')
            .nth(1)
            .and_then(|pages| pages.parse::<usize>().ok())
            .expect("a number")
            * 4096
    };
    let before = resident();
    client
        .send(
            &[
                frame(DATA, 0, 1, &[]).repeat(400_000),
                frame(PING, 0, 0, &[0; 8]),
            ]
            .concat(),
        )
        .await;
    // To hang up is as good as to discard them.
    client.next_of(&[PING, GOAWAY]).await;
    assert!(resident() < before + (50 << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_may_have_thousands_of_groups() {
    let cluster = Cluster::start().await;
    let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview" })
        .to_string();
    for (count, code) in [(150, 201), (9_990, 201), (10_001, 431)] {
        let groups: Vec<String> = (0..count).map(|number| format!("team-{number}")).collect();
        let mut headers = vec![
            ("content-type", "application/json"),
            ("impersonate-user", "ada"),
        ];
        headers.extend(
            groups
                .iter()
                .map(|group| ("impersonate-group", group.as_str())),
        );
        let (status, _, first) = cluster
            .rest(ADMIN)
            .await
            .send(Method::POST, REVIEWS, &headers, &review)
            .await;
        let request = Request::post(format!("https://localhost{REVIEWS}"));
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        let request = request.body(Full::from(review.clone())).expect("a request");
        let response = cluster
            .http2()
            .await
            .send_request(request)
            .await
            .expect("a response");
        assert_eq!(
            [status.as_u16(), response.status().as_u16()],
            [code; 2],
            "{count} groups"
        );
        if code == 201 {
            for body in [first, response.collect().await.expect("a body").to_bytes()] {
                let review: Value = serde_json::from_slice(&body).expect("JSON");
                assert_eq!(
                    review["status"]["userInfo"]["groups"][count - 1],
                    groups[count - 1]
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_heads_are_bounded_each_and_together() {
    let cluster = Cluster::start().await;
    let begun = |bytes: usize| {
        format!(
            "GET /version HTTP/1.1\r\nhost: localhost\r\nx: {}",
            "x".repeat(bytes)
        )
    };
    let whole = |bytes| begun(bytes) + "\r\n\r\n";
    assert_eq!(
        status_of(&cluster, &whole((1 << 20) - 100)).await,
        Some(200)
    );
    assert_eq!(status_of(&cluster, &whole(1 << 20)).await, Some(431));

    let mut unfinished = Vec::new();
    eventually("no large head is taken any more", async || {
        let mut stream = cluster.raw().await;
        let _ = stream.write_all(begun(100_000).as_bytes()).await;
        let _ = stream.flush().await;
        unfinished.push(stream);
        (unfinished.len() >= 64 && status_of(&cluster, &whole(100_000)).await.is_none())
            .then_some(())
    })
    .await;
    assert_eq!(status_of(&cluster, &whole(60_000)).await, Some(200));
    let mut client = Frames::open(&cluster).await;
    client
        .send(&frame(HEADERS, 0, 1, &head("GET", "/version")))
        .await;
    assert_eq!(client.next_of(&[HEADERS]).await, None);
    drop(unfinished);
    eventually("large heads are taken again", async || {
        status_of(&cluster, &whole(100_000)).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_watches_with_large_heads_keep_nobody_else_out() {
    let (cluster, large, mut open) = (Cluster::start().await, "x".repeat(100_000), Vec::new());
    for _ in 0..70 {
        let (mut stream, mut status) = (cluster.raw_as_admin().await, [0; 12]);
        let watch = format!("GET {MAPS}?watch=1 HTTP/1.1\r\nhost: a\r\nx: {large}\r\n\r\n");
        stream.write_all(watch.as_bytes()).await.expect("sent");
        stream.flush().await.expect("sent");
        stream.read_exact(&mut status).await.expect("a response");
        assert_eq!(&status, b"HTTP/1.1 200");
        open.push(stream);
    }
    let other = format!("GET /version HTTP/1.1\r\nhost: a\r\nx: {large}\r\n\r\n");
    assert_eq!(status_of(&cluster, &other).await, Some(200));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_served_without_a_host_or_after_a_refused_upgrade() {
    let cluster = Cluster::start().await;
    assert_eq!(
        status_of(&cluster, "GET /version HTTP/1.1\r\n\r\n").await,
        Some(400)
    );
    let (mut stream, mut responses) = (cluster.raw().await, String::new());
    let upgrade = format!(
        "GET {MAPS}?watch=1 HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
    );
    let next = "GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    stream
        .write_all((upgrade + next).as_bytes())
        .await
        .expect("room");
    stream
        .read_to_string(&mut responses)
        .await
        .expect("an orderly end");
    assert!(
        responses.starts_with("HTTP/1.1 403") && !responses.contains("HTTP/1.1 200"),
        "{responses}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn half_a_body_is_not_stored() {
    let cluster = Cluster::start().await;
    let (mut admin, mut client) = (cluster.rest(ADMIN).await, Frames::open(&cluster).await);
    let create = |stream, name: &str, flags| {
        let body = format!("metadata: {{name: {name}}}\n");
        [
            frame(HEADERS, END_HEADERS, stream, &head("POST", MAPS)),
            frame(DATA, flags, stream, body.as_bytes()),
        ]
        .concat()
    };
    // The response to the second request shows that the first is being read. NO_ERROR is 0.
    client
        .send(&[create(1, "half", 0), create(3, "first", END_STREAM)].concat())
        .await;
    client.next_of(&[HEADERS]).await.expect("a response");
    client
        .send(
            &[
                frame(RST_STREAM, 0, 1, &[0; 4]),
                create(5, "second", END_STREAM),
            ]
            .concat(),
        )
        .await;
    client.next_of(&[HEADERS]).await.expect("a response");
    for (name, code) in [("second", 200), ("half", 404)] {
        assert_eq!(
            admin
                .json(Method::GET, &format!("{MAPS}/{name}"), Value::Null)
                .await
                .0,
            code,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_without_a_length_is_proxied_whole_or_not_at_all() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let (sender, mut bodies) = tokio::sync::mpsc::unbounded_channel();
    let address = listen(&cluster, move |head, body| {
        if head.method == Method::POST {
            sender.send(body).expect("the test runs");
        }
        Some(Response::new("{}".to_owned()))
    })
    .await;
    crate::aggregation::register(&mut admin, address).await;
    let service = "/apis/apiregistration.k8s.io/v1/apiservices/v1.things.example.com";
    admin
        .once(service, |service| {
            service["status"]["conditions"][0]["status"] == "True"
        })
        .await;
    let create = |stream: u32, flags| {
        let (head, body) = (
            head("POST", "/apis/things.example.com/v1/things"),
            stream.to_string(),
        );
        [
            frame(HEADERS, END_HEADERS, stream, &head),
            frame(DATA, flags, stream, body.as_bytes()),
        ]
        .concat()
    };
    let mut client = Frames::open(&cluster).await;
    client
        .send(&[create(1, 0), create(3, END_STREAM)].concat())
        .await;
    assert_eq!(bodies.recv().await, Some(json!(3)));
    client
        .send(&[frame(RST_STREAM, 0, 1, &[0; 4]), create(5, END_STREAM)].concat())
        .await;
    // A body that is broken off is null.
    while let Some(body) = bodies.recv().await.filter(|body| *body != 5) {
        assert_eq!(body, Value::Null);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn head_has_a_length_and_no_body_and_an_unread_body_costs_no_connection() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let unread = "x".repeat(500_000);
    assert_eq!(
        client
            .send(Method::POST, "/apis/none/v1/things", &[], &unread)
            .await
            .0,
        StatusCode::NOT_FOUND
    );
    let length = client
        .send(Method::GET, "/version", &[], "")
        .await
        .2
        .len()
        .to_string();
    assert_eq!(
        client.send(Method::HEAD, "/version", &[], "").await.1["content-length"],
        length
    );
    let request = Request::head("https://localhost/version")
        .body(Full::default())
        .expect("a request");
    let response = cluster
        .http2()
        .await
        .send_request(request)
        .await
        .expect("a response");
    assert_eq!(response.headers()["content-length"], length);
    assert!(
        response
            .collect()
            .await
            .expect("an end")
            .to_bytes()
            .is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_read_late_loses_nothing() {
    let cluster = Cluster::start().await;
    let (mut admin, mut alone, mut several) = (
        cluster.rest(ADMIN).await,
        cluster.rest(ADMIN).await,
        cluster.http2().await,
    );
    let path = format!("{MAPS}?watch=1&labelSelector=wanted");
    let request = Request::get(format!("https://localhost{path}"))
        .body(Full::default())
        .expect("a request");
    let watches = [
        alone.open(Method::GET, &path, &[], "").await,
        several.send_request(request).await.expect("a watch"),
    ];
    for number in 0..60 {
        let labels = if number % 3 == 0 {
            json!({})
        } else {
            json!({ "wanted": "yes" })
        };
        let data = json!({ "a": "x".repeat(number % 2 * 300_000) });
        admin
            .create(MAPS, json!({ "metadata": { "name": format!("m-{number}"), "labels": labels }, "data": data }))
            .await;
    }
    for watch in watches {
        let mut events = Events::new(watch.into_body());
        for number in (0..60).filter(|number| number % 3 != 0) {
            assert_eq!(
                events.next().await.expect("an event")["object"]["metadata"]["name"],
                format!("m-{number}")
            );
        }
    }
}
