//! Sign-on, limits, CORS, canaries, buffering and compression.

use std::io::Read as _;
use std::sync::atomic::Ordering;

use super::site::{Site, exchange, ingress, objects, request};
use super::*;

const SIGNED_ON: (&str, &str) = ("cookie", "session=ok");

fn sign_on(url: &str) -> Value {
    json!({ "nginx/auth-url": url, "nginx/auth-response-headers": "Remote-User" })
}

#[tokio::test]
async fn only_the_server_of_a_sign_on_says_who_the_client_is() {
    let mut annotations = sign_on("https://sso.test:8443/check?host=$host");
    annotations["nginx/auth-snippet"] =
        "proxy_set_header X-Forwarded-Method $request_method;".into();
    let site = Site::with(annotations).await;
    let forged = [
        ("remote-user", "eve"),
        ("remote_user", "eve"),
        ("x_original_url", "/"),
        ("x-forwarded-uri", "/"),
        ("connection", "remote-user"),
    ];
    let mut post = request(
        "POST /a/../b?c",
        &[&forged[..], &[SIGNED_ON, ("if-none-match", "*")]].concat(),
    );
    *post.body_mut() = "body".into();
    let got = exchange(site.connect(false).await, post).await;
    let (seen, asked) = (got.seen(), site.backends.asked.lock().clone());
    let told =
        ["remote-user", "remote_user", "x-private"].map(|name| seen["headers"][name].as_str());
    assert_eq!(
        (told, &seen["bytes"], got.header("set-cookie")),
        ([Some("ann"), None, None], &json!(4), Some("renewed=1"))
    );
    assert_eq!(
        (&asked["method"], &asked["uri"], &asked["bytes"]),
        (&json!("GET"), &json!("/check?host=app.test"), &json!(0))
    );
    let names = [
        "host",
        "x-original-url",
        "x-forwarded-method",
        "x_original_url",
        "x-forwarded-uri",
        "if-none-match",
    ];
    let expected = [
        Some("sso.test"),
        Some("http://app.test/b?c"),
        Some("POST"),
        None,
        None,
        None,
    ];
    assert_eq!(names.map(|name| asked["headers"][name].as_str()), expected);

    assert_eq!(
        site.send("GET /", &[]).await.header("www-authenticate"),
        Some("Bearer")
    );
    assert_eq!(
        site.send("GET /", &[SIGNED_ON, ("x-respond", "404")])
            .await
            .header("set-cookie"),
        None
    );
    for (cookie, status) in [("a=b", 401), ("session=banned", 403), ("session=odd", 500)] {
        let got = site.send("GET /", &[("cookie", cookie)]).await;
        assert_eq!((got.status.as_u16(), got.seen()), (status, Value::Null));
    }
    for backend in site.server.routes.load().sign_on.values() {
        backend.set(Default::default(), [], "");
    }
    assert_eq!(site.send("GET /", &[SIGNED_ON]).await.status, 500);
}

#[tokio::test]
async fn a_sign_on_at_the_requests_own_host_stays_in_the_gateway_and_cannot_loop() {
    let mut annotations = sign_on("https://$host/oauth2/auth");
    annotations["nginx/auth-signin"] = "https://$host/oauth2/start".into();
    annotations["nginx/auth-snippet"] =
        "proxy_set_header Host other.test; proxy_set_header X-Real-IP 192.0.2.1;".into();
    let proxy = ingress("app.test", 1, &Value::Null, &["Prefix /oauth2 proxy"]);
    let site = Site::of(
        "",
        &objects(&[
            ingress("app.test", 0, &annotations, &["Prefix / web"]),
            proxy,
        ]),
    )
    .await;
    let got = site.send("GET /a?b=c&d", &[]).await;
    assert_eq!(
        got.header("location"),
        Some("https://app.test/oauth2/start?rd=http://app.test%2Fa%3Fb%3Dc%26d")
    );
    assert_eq!(
        site.send("GET /a", &[SIGNED_ON]).await.seen()["headers"]["remote-user"],
        "ann"
    );
    let asked = site.backends.asked.lock().clone();
    assert_eq!(
        [&asked["service"], &asked["headers"]["x-real-ip"]],
        ["proxy", "127.0.0.1"]
    );
    assert_eq!(
        Site::with(annotations)
            .await
            .send("GET /", &[SIGNED_ON])
            .await
            .status,
        503
    );
}

#[tokio::test]
async fn with_satisfy_any_an_address_stands_in_for_a_sign_on_and_forges_nothing() {
    for (range, satisfy, expected) in [
        ("127.0.0.1", "any", [200, 200]),
        ("192.0.2.1", "any", [401, 200]),
        ("127.0.0.1", "all", [401, 200]),
        ("192.0.2.1", "all", [403, 403]),
    ] {
        let mut annotations = sign_on("http://sso/");
        (
            annotations["nginx/satisfy"],
            annotations["nginx/whitelist-source-range"],
        ) = (satisfy.into(), range.into());
        let site = Site::with(annotations).await;
        let got = [
            site.send("GET /", &[("remote-user", "eve")]).await,
            site.send("GET /", &[SIGNED_ON]).await,
        ];
        assert_eq!(
            got.each_ref().map(|it| it.status.as_u16()),
            expected,
            "{range} {satisfy}"
        );
        assert!(got[0].seen()["headers"]["remote-user"].is_null());
    }
}

#[tokio::test]
async fn a_snippet_redirects_by_scheme_with_or_without_a_load_balancer() {
    let snippet =
        "if ($http_x_forwarded_proto != 'https') { return 301 https://$host$request_uri; }";
    let site = Site::with(json!({ "nginx/server-snippet": snippet })).await;
    assert_eq!(
        site.send("GET /a?b", &[]).await.header("location"),
        Some("https://app.test/a?b")
    );
    assert_eq!(
        site.send("GET /", &[("x-forwarded-proto", "https")])
            .await
            .status,
        200
    );
    assert_eq!(
        exchange(site.secure().await, request("GET /", &[]))
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn limits_hold_for_each_client_of_an_ingress() {
    for (exempt, expected) in [
        ("192.0.2.0/24", [200, 200, 200, 503]),
        ("127.0.0.1", [200; 4]),
    ] {
        let limits = json!({ "nginx/limit-rpm": "1", "nginx/limit-burst-multiplier": "2", "nginx/limit-whitelist": exempt });
        let site = Site::with(limits).await;
        for status in expected {
            assert_eq!(site.send("GET /", &[]).await.status, status);
        }
    }
    let site = Site::with(json!({ "nginx/limit-connections": "1" })).await;
    let beside = async {
        while site.backends.held.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let status = site.send("GET /", &[]).await.status;
        site.backends.release.notify_waiters();
        status
    };
    let (held, beside) = tokio::join!(site.send("GET /held", &[]), beside);
    assert_eq!(
        [held.status, beside, site.send("GET /", &[]).await.status],
        [200, 503, 200]
    );
}

#[tokio::test]
async fn cors_needs_no_sign_on_for_its_preflight_and_marks_errors_too() {
    let mut annotations = sign_on("http://sso/");
    annotations["nginx/enable-cors"] = "true".into();
    annotations["nginx/cors-allow-origin"] = "https://a.test, https://*.b.test:8443".into();
    let site = Site::with(annotations.clone()).await;
    for (origin, is_allowed) in [
        ("https://A.test", true),
        ("https://x.b.test:8443", true),
        ("https://x.y.b.test:8443", false),
        ("https://a.test.evil.test", false),
        ("http://a.test", false),
    ] {
        for (line, status) in [
            ("OPTIONS /", if is_allowed { 204 } else { 401 }),
            ("GET /", 401),
        ] {
            let got = site.send(line, &[("origin", origin)]).await;
            let given = (
                got.status.as_u16(),
                got.header("access-control-allow-origin"),
                got.header("vary"),
            );
            assert_eq!(
                given,
                (status, is_allowed.then_some(origin), Some("Origin")),
                "{line} {origin}"
            );
        }
    }
    annotations["nginx/cors-allow-origin"] = "a.test/".into();
    let got = Site::with(annotations)
        .await
        .send("GET /", &[("origin", "https://a.test")])
        .await;
    assert_eq!(got.header("access-control-allow-origin"), None);
}

#[tokio::test]
async fn a_canary_is_chosen_by_affinity_header_cookie_and_weight() {
    let with = async |weight: &str| {
        let canary = json!({ "nginx/canary": "true", "nginx/canary-weight": weight, "nginx/canary-by-header": "X-Canary",
            "nginx/canary-by-cookie": "canary" });
        let primary = ingress(
            "app.test",
            1,
            &json!({ "nginx/affinity": "cookie" }),
            &["Prefix / web"],
        );
        Site::of(
            "",
            &objects(&[ingress("app.test", 0, &canary, &["Prefix / new"]), primary]),
        )
        .await
    };
    for (weight, headers, expected) in [
        ("0", vec![], "web"),
        ("100", vec![], "new"),
        ("0", vec![("cookie", "a=b; canary=always")], "new"),
        (
            "100",
            vec![("cookie", "canary=never"), ("x-canary", "other")],
            "web",
        ),
        (
            "0",
            vec![("cookie", "canary=never"), ("x-canary", "always")],
            "new",
        ),
    ] {
        assert_eq!(
            with(weight).await.send("GET /", &headers).await.seen()["service"],
            expected,
            "{weight} {headers:?}"
        );
    }
    let (site, mut services) = (with("50").await, std::collections::BTreeSet::new());
    for _ in 0..40 {
        let first = site.send("GET /", &[]).await;
        let cookie = first
            .header("set-cookie")
            .and_then(|it| it.split(';').next())
            .expect("a cookie");
        assert_eq!(
            site.send("GET /", &[("cookie", cookie)]).await.seen()["service"],
            first.seen()["service"]
        );
        services.insert(first.seen()["service"].to_string());
    }
    assert_eq!(services.len(), 2);
    site.backend("new").set(Default::default(), [], "");
    assert_eq!(
        site.send("GET /", &[("x-canary", "always")]).await.seen()["service"],
        "web"
    );
}

#[tokio::test]
async fn a_buffered_body_gets_a_length_within_the_room_of_its_namespace() {
    let directory = tempfile::tempdir().expect("a directory");
    let flags = format!("--buffer-mib=4 --buffer-dir={}", directory.path().display());
    let buffering = json!({ "nginx/proxy-request-buffering": "on" });
    let site = Site::of(
        &flags,
        &objects(&[ingress("app.test", 0, &buffering, &["Prefix / web"])]),
    )
    .await;
    let put = async |size: usize| {
        let chunked = request("PUT /", &[("transfer-encoding", "chunked")]);
        exchange(
            site.connect(false).await,
            chunked.map(|_| Full::from(format!("{}!", "x".repeat(size - 1)))),
        )
        .await
    };
    for size in [1, 100_000, 2 << 20, 2 << 20] {
        let seen = put(size).await.seen();
        assert_eq!(
            (&seen["headers"]["content-length"], &seen["mark"]),
            (&json!(size.to_string()), &json!(size - 1))
        );
    }
    assert_eq!(put(20 << 20).await.status, 413);
    // It is empty, because the files have no names.
    std::fs::remove_dir(directory.path()).expect("removed");
    assert_eq!([put(1).await.status, put(100_000).await.status], [200, 503]);
}

#[tokio::test]
async fn a_response_is_compressed_for_a_client_that_takes_it() {
    let (site, filler) = (
        Site::with(json!({ "keelson.dev/compress": "true" })).await,
        "x".repeat(5000),
    );
    for (accepted, status, is_compressed) in [
        ("br, GZIP;q=0.5", "200", true),
        ("gzip;q=0", "200", false),
        ("gzip", "206", false),
    ] {
        let got = site
            .send(
                "GET /",
                &[
                    ("accept-encoding", accepted),
                    ("x-respond", status),
                    ("x-filler", &filler),
                ],
            )
            .await;
        let expected = if is_compressed {
            [Some("gzip"), Some("W/\"1\"")]
        } else {
            [None, Some("\"1\"")]
        };
        assert_eq!(
            [got.header("content-encoding"), got.header("etag")],
            expected
        );
        assert_eq!(got.header("content-digest").is_none(), is_compressed);
        let mut text = String::new();
        assert_eq!(
            flate2::read::GzDecoder::new(&got.body[..])
                .read_to_string(&mut text)
                .is_ok(),
            is_compressed
        );
        assert_eq!(
            text.contains(&filler) && got.body.len() < 1000,
            is_compressed
        );
    }
}

#[tokio::test]
async fn a_compressed_response_still_streams() {
    let ((listener, address), site) = (
        bind().await,
        Site::with(json!({ "keelson.dev/compress": "true" })).await,
    );
    site.server.routes.load().backends[&ObjectKey::new("shop", "web")]
        .iter()
        .for_each(|it| it.1.set(Default::default(), [address], ""));
    let mut client = site.connect(false).await;
    client
        .write_all(b"GET / HTTP/1.0\r\nHost: app.test\r\nAccept-Encoding: gzip\r\n\r\n")
        .await
        .expect("written");
    let (mut backend, _) = listener.accept().await.expect("a connection");
    head(&mut backend).await;
    backend
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\nfirst")
        .await
        .expect("written");
    let (mut response, mut text) = (Vec::new(), Vec::new());
    while text != b"first" {
        assert_ne!(client.read_buf(&mut response).await.expect("more"), 0);
        let body = response
            .windows(4)
            .position(|it| it == b"\r\n\r\n")
            .map_or(&[][..], |at| &response[at + 4..]);
        text.clear();
        // It ends early, with what there is.
        let _ = flate2::read::GzDecoder::new(body).read_to_end(&mut text);
    }
}
