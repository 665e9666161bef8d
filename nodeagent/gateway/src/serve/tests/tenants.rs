//! What one namespace makes costly, or has a certificate for, does not touch another's requests.

use keelson_routing::budget::Budget;
use tokio::task::JoinSet;

use super::*;

fn ingress(namespace: &str, host: &str, paths: &[String], annotations: &Value) -> Value {
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let path =
        |path| json!({ "path": path, "pathType": "ImplementationSpecific", "backend": backend });
    json!({ "metadata": { "namespace": namespace, "name": "web", "annotations": annotations },
        "spec": { "ingressClassName": "ours", "tls": [{ "hosts": [host], "secretName": "tls" }],
            "rules": [{ "host": host, "http": { "paths": paths.iter().map(path).collect::<Value>() } }] } })
}

fn with(annotation: &str, value: &str) -> Value {
    json!({ format!("nginx.ingress.kubernetes.io/{annotation}"): value, "nginx.ingress.kubernetes.io/ssl-redirect": "false" })
}

/// `shop.test` with an endpoint, beside the Ingress of another namespace, which has none.
async fn beside(port: u16, other: Value) -> Gateway {
    let gateway = Gateway::new(&[], &[echo().await]);
    let mut own = ingress("shop", "shop.test", &["/".to_owned()], &Value::Null);
    own["spec"]["tls"].take();
    let objects = super::site::objects(&[other, own]);
    let mut table = plan(&objects, &[], &Default::default(), &Default::default()).table;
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
    gateway.server.routes.store(Arc::new(Routes {
        table,
        backends: gateway.server.routes.load().backends.clone(),
        ..Routes::default()
    }));
    gateway
}

fn get(host: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")
}

fn costly(count: usize) -> Value {
    let paths: Vec<String> = (0..count)
        .map(|number| format!("/.*[a-m].{{500}}/v{number}"))
        .collect();
    ingress("busy", "busy.test", &paths, &with("use-regex", "true"))
}

#[tokio::test]
async fn costly_expressions_wait_in_their_own_namespaces_queue() {
    let gateway = Arc::new(beside(80, costly(100)).await);
    // The namespace's turn is taken, so what needs it cannot end.
    let ((release, released), (began, has_begun)) = (
        std::sync::mpsc::channel::<()>(),
        tokio::sync::oneshot::channel(),
    );
    let server = gateway.server.clone();
    tokio::spawn(async move {
        server
            .searches
            .run(&"busy".into(), move || (began.send(()), released.recv()))
            .await
    });
    has_begun.await.expect("it runs");
    let mut requests = JoinSet::new();
    for _ in 0..turns::MAX_WAITING {
        let gateway = gateway.clone();
        requests.spawn(async move {
            gateway
                .raw(&get("busy.test", &format!("/{}", "a".repeat(40))))
                .await
        });
    }
    assert_eq!(
        status(
            &requests
                .join_next()
                .await
                .expect("a request")
                .expect("no panic")
        ),
        "503"
    );
    assert_eq!(status(&gateway.ask("GET /", "").await), "200");
    drop(release);
    assert!(
        requests
            .join_all()
            .await
            .iter()
            .all(|response| status(response) == "404")
    );
    assert_eq!(
        status(
            &gateway
                .raw(&get("busy.test", &format!("/{}", "a".repeat(60_000))))
                .await
        ),
        "414"
    );
}

#[tokio::test]
async fn expressions_beyond_the_limit_are_not_compiled_and_their_requests_fail() {
    let gateway = beside(80, costly(1000)).await;
    let routes = gateway.server.routes.load_full();
    let served = routes
        .table
        .rules()
        .filter(|it| &*it.origin.key.namespace == "busy" && !it.settings.closed);
    // On both ports.
    assert_eq!(served.count(), 200);
    assert_eq!(
        status(
            &gateway
                .raw(&get("busy.test", &format!("/{}", "a".repeat(60_000))))
                .await
        ),
        "503"
    );
}

#[tokio::test]
async fn ordinary_rules_are_searched_on_the_spot() {
    let plain = |count| {
        ingress(
            "busy",
            "busy.test",
            &(0..count).map(|it| format!("/{it}")).collect::<Vec<_>>(),
            &Value::Null,
        )
    };
    let rewriting: Vec<String> = (0..20)
        .map(|number| format!("/api/v{number}(/|$)(.*)"))
        .collect();
    let rewriting = ingress(
        "busy",
        "busy.test",
        &rewriting,
        &with("rewrite-target", "/$2"),
    );
    let (request, ()) = Request::new(()).into_parts();
    for (other, is_brief) in [
        (plain(5000), true),
        (plain(50_000), false),
        (rewriting, true),
        (costly(100), false),
    ] {
        let routes = beside(80, other).await.server.routes.load_full();
        let frontend = &routes.table.frontends[&Site {
            address: None,
            port: 0,
        }];
        let found = frontend.route_within(
            "busy.test",
            "/api/v9/users/1234/orders/5678",
            &request,
            &mut Budget::brief(),
        );
        assert_eq!(found.is_ok(), is_brief);
    }
}

#[tokio::test]
async fn a_template_does_not_multiply_a_request() {
    let long = format!("/{}", "a".repeat(60_000));
    for (annotations, expected) in [
        (
            with("permanent-redirect", &"/$request_uri".repeat(15_000)),
            "414",
        ),
        (with("permanent-redirect", "/new$request_uri"), "301"),
    ] {
        let gateway = beside(
            80,
            ingress("busy", "busy.test", &["/".to_owned()], &annotations),
        )
        .await;
        assert_eq!(
            status(&gateway.raw(&get("busy.test", &long)).await),
            expected
        );
    }
}

#[tokio::test]
async fn a_connection_under_one_namespaces_wildcard_carries_no_request_to_another() {
    let gateway = beside(
        443,
        ingress("other", "*.test", &["/".to_owned()], &Value::Null),
    )
    .await;
    // So large that its handshakes wait for their turn.
    let key = rcgen::KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_4096)
        .expect("a key");
    let names = rcgen::CertificateParams::new(["www.test".to_owned(), "shop.test".to_owned()])
        .expect("names");
    let certificate = names.self_signed(&key).expect("signed");
    let loaded = keelson_routing::certificate::load(
        certificate.pem().as_bytes(),
        key.serialize_pem().as_bytes(),
    );
    let certificates = [(
        ObjectKey::new("other", "tls"),
        Arc::new(loaded.expect("a pair")),
    )]
    .into();
    gateway.server.secrets.store(Arc::new(Secrets {
        certificates,
        ..Secrets::default()
    }));

    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.der().clone()).expect("a root");
    let configuration = keelson_tls::client()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(configuration));
    let connect = async |name: &'static str| {
        connector
            .connect(name.try_into().expect("a name"), gateway.connect().await)
            .await
    };
    assert!(
        connect("shop.test").await.is_err(),
        "another namespace's certificate is presented"
    );
    for (host, expected) in [("www.test", "503"), ("shop.test", "421")] {
        let (mut stream, mut response) = (
            connect("www.test").await.expect("a handshake"),
            String::new(),
        );
        stream
            .write_all(get(host, "/").as_bytes())
            .await
            .expect("written");
        let _ = stream.read_to_string(&mut response).await;
        assert_eq!(status(&response), expected);
    }
}

#[tokio::test]
async fn a_host_that_is_passed_through_needs_a_connection_of_its_own() {
    let gateway = beside(
        443,
        ingress(
            "other",
            "through.test",
            &["/".to_owned()],
            &with("ssl-passthrough", "true"),
        ),
    )
    .await;
    let mut stream = dial::encrypt(gateway.connect().await, LOOPBACK.into(), false)
        .await
        .expect("a handshake");
    stream
        .write_all(get("through.test", "/").as_bytes())
        .await
        .expect("written");
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response).await;
    assert_eq!(status(&response), "421");
}
