//! Admission webhooks end to end: what they see, what they may do, and what becomes of requests
//! when they fail.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, Response, request::Parts};
use serde_json::{Value, json};

use crate::{
    harness::{ADMIN, Cluster, Rest},
    listener::listen,
};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// What was asked of the webhooks, but for what the server does by itself: path and request.
type Seen = Arc<Mutex<Vec<(String, Value)>>>;

fn patch(operations: Value) -> Value {
    json!({ "allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(operations.to_string()) })
}

/// Each path is a webhook of its own.
async fn webhooks(cluster: &Cluster) -> (SocketAddr, Seen) {
    let seen = Seen::default();
    let log = seen.clone();
    let reply = move |head: &Parts, review: Value| {
        let (path, request) = (head.uri.path(), &review["request"]);
        if request["userInfo"]["username"] != "system:apiserver" {
            log.lock()
                .expect("a log")
                .push((path.to_owned(), request.clone()));
        }
        let mut response = match path {
            "/deny" => {
                json!({ "allowed": false, "status": { "message": "not today", "code": 403 } })
            }
            "/warn" => json!({ "allowed": true, "warnings": ["think again"] }),
            "/data" => {
                patch(json!([{ "op": "add", "path": "/data", "value": { "made": "here" } }]))
            }
            "/uid" => patch(json!([{ "op": "add", "path": "/metadata/uid", "value": "mine" }])),
            "/nowhere" => patch(json!([{ "op": "remove", "path": "/data/none" }])),
            "/move" => patch(
                json!([{ "op": "add", "path": "/metadata/namespace", "value": "kube-system" }]),
            ),
            "/owners" => patch(
                json!([{ "op": "add", "path": "/metadata/managedFields", "value": [{ "manager": "x" }] }]),
            ),
            "/long" => json!({ "allowed": true, "padding": "x".repeat(16 << 20) }),
            "/crowded" => json!({ "allowed": true, "padding": vec![0; 800_000] }),
            "/silent" => return None,
            "/garbage" => return Some(Response::new("<html>".to_owned())),
            "/broken" => {
                return Some(
                    Response::builder()
                        .status(500)
                        .body("oops".to_owned())
                        .expect("a response"),
                );
            }
            _ => json!({ "allowed": true }),
        };
        response["uid"] = request["uid"].clone();
        let review = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response });
        Some(Response::new(review.to_string()))
    };
    (listen(cluster, reply).await, seen)
}

fn hook(cluster: &Cluster, address: SocketAddr, path: &str, change: Value) -> Value {
    let ca = std::fs::read(cluster.directory.path().join("ca.crt")).expect("a CA");
    let mut hook = json!({
        "name": format!("{}.example.com", path.trim_matches('/')),
        "clientConfig": { "url": format!("https://{address}{path}"), "caBundle": BASE64_STANDARD.encode(ca) },
        "rules": [{ "operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"] }],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });
    for (field, value) in change.as_object().into_iter().flatten() {
        hook[field] = value.clone();
    }
    hook
}

/// Makes a configuration of these webhooks in the place of the one before.
async fn configure(client: &mut Rest, kind: &str, hooks: Vec<Value>) {
    let path = format!("{GROUP}/{}webhookconfigurations", kind.to_lowercase());
    client
        .json(Method::DELETE, &format!("{path}/test"), Value::Null)
        .await;
    client
        .create(
            &path,
            json!({"metadata": {"name": "test"}, "webhooks": hooks}),
        )
        .await;
}

fn map(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_change_and_refuse() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (address, seen) = webhooks(&cluster).await;
    let hook = |path: &str, change: Value| hook(&cluster, address, path, change);

    configure(
        &mut client,
        "Mutating",
        vec![hook("/data", json!({})), hook("/uid", json!({}))],
    )
    .await;
    configure(&mut client, "Validating", vec![hook("/warn", json!({}))]).await;
    let headers = [("content-type", "application/json")];
    let (code, headers, made) = client
        .send(Method::POST, MAPS, &headers, &map("a").to_string())
        .await;
    let made: Value = serde_json::from_slice(&made).expect("JSON");
    assert_eq!(
        (code.as_u16(), &made["data"]),
        (201, &json!({"made": "here"})),
        "{made}"
    );
    assert_eq!(
        made["metadata"]["uid"].as_str().map(str::len),
        Some(36),
        "who a thing is, the server says"
    );
    assert_eq!(headers["warning"], "299 - \"think again\"");

    let asked = std::mem::take(&mut *seen.lock().expect("a log"));
    let paths: Vec<&str> = asked.iter().map(|(path, _)| path.as_str()).collect();
    assert_eq!(paths, ["/data", "/uid", "/warn"]);
    let (first, last) = (&asked[0].1, &asked[2].1);
    assert_eq!(
        first["kind"],
        json!({"group": "", "version": "v1", "kind": "ConfigMap"})
    );
    assert_eq!(
        (&first["operation"], &first["namespace"], &first["name"]),
        (&json!("CREATE"), &json!("default"), &json!("a"))
    );
    assert_eq!(
        (
            &first["object"]["kind"],
            &first["object"]["metadata"]["uid"]
        ),
        (&json!("ConfigMap"), &Value::Null)
    );
    assert_eq!(
        (&first["oldObject"], &first["options"]["kind"]),
        (&Value::Null, &json!("CreateOptions"))
    );
    assert_eq!(last["object"]["data"], json!({"made": "here"}));
    assert_eq!(last["userInfo"]["username"], "admin");

    configure(&mut client, "Mutating", vec![]).await;
    configure(&mut client, "Validating", vec![hook("/deny", json!({}))]).await;
    let (code, refused) = client
        .json(Method::DELETE, &format!("{MAPS}/a"), Value::Null)
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "admission webhook \"deny.example.com\" denied the request: not today"
    );
    let asked = seen.lock().expect("a log").pop().expect("a question").1;
    assert_eq!(
        (&asked["operation"], &asked["object"]),
        (&json!("DELETE"), &Value::Null)
    );
    assert_eq!(
        asked["oldObject"]["metadata"]["uid"],
        made["metadata"]["uid"]
    );

    // Whatever a webhook is for, its configuration can be taken away.
    let everything = json!([{ "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"] }]);
    configure(
        &mut client,
        "Validating",
        vec![hook("/deny", json!({ "rules": everything }))],
    )
    .await;
    assert_eq!(client.json(Method::POST, MAPS, map("b")).await.0, 403);
    configure(&mut client, "Validating", vec![]).await;
    assert_eq!(client.json(Method::POST, MAPS, map("b")).await.0, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_changes_during_its_deletion_is_admitted_again() {
    let cluster = Cluster::start().await;
    let (mut client, mut other, path) = (
        cluster.rest(ADMIN).await,
        cluster.rest(ADMIN).await,
        format!("{MAPS}/a"),
    );
    let (asked, mut reviews) = tokio::sync::mpsc::unbounded_channel();
    let address = listen(&cluster, move |_: &Parts, review: Value| {
        let (request, (go_on, changed)) = (&review["request"], std::sync::mpsc::channel::<()>());
        let is_allowed = request["oldObject"]["data"].is_null();
        if is_allowed && asked.send(go_on).is_ok() {
            let _ = tokio::task::block_in_place(|| changed.recv());
        }
        let response = json!({ "uid": request["uid"], "allowed": is_allowed });
        let review = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response });
        Some(Response::new(review.to_string()))
    });
    let rules = json!([{ "operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"] }]);
    let protection = hook(
        &cluster,
        address.await,
        "/keep",
        json!({ "rules": rules, "timeoutSeconds": 30 }),
    );
    configure(&mut client, "Validating", vec![protection]).await;
    client.create(MAPS, map("a")).await;
    let protect = async {
        let _waiting = reviews.recv().await.expect("a review");
        assert_eq!(
            other
                .json(Method::PATCH, &path, json!({ "data": { "keep": "yes" } }))
                .await
                .0,
            200
        );
    };
    let ((_, status), ()) = tokio::join!(client.json(Method::DELETE, &path, Value::Null), protect);
    assert!(
        status["message"]
            .as_str()
            .is_some_and(|it| it.contains("denied the request")),
        "{status}"
    );
    assert_eq!(client.json(Method::GET, &path, Value::Null).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_that_fails_is_told_of_or_passed_by() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (address, _) = webhooks(&cluster).await;
    let silent = json!({ "timeoutSeconds": 1 });
    let post = |path: &str| format!(r#"failed to call webhook: Post "https://{address}{path}": "#);
    let table = [
        ("Validating", "/silent", silent, post("/silent?timeout=1s") + "context deadline exceeded"),
        ("Validating", "/long", json!({}), post("/long?timeout=10s") + "the response is larger than 16 MiB"),
        (
            "Validating",
            "/crowded",
            json!({}),
            "failed to call webhook: couldn't get version/kind; json parse error: document has more than 800000 values"
                .into(),
        ),
        (
            "Validating",
            "/garbage",
            json!({}),
            "failed to call webhook: couldn't get version/kind; json parse error:".into(),
        ),
        (
            "Mutating",
            "/broken",
            json!({}),
            r#"failed to call webhook: an error on the server ("oops") has prevented the request from succeeding"#
                .into(),
        ),
        (
            "Mutating",
            "/deny",
            json!({ "clientConfig": { "url": format!("https://{address}/deny"), "caBundle": "" } }),
            post("/deny?timeout=10s")
                + "tls: failed to verify certificate: x509: certificate signed by unknown authority",
        ),
        (
            "Mutating",
            "/deny",
            json!({ "clientConfig": { "service": { "name": "none", "namespace": "default", "path": "/x" } } }),
            r#"failed to call webhook: Post "https://none.default.svc:443/x?timeout=10s": service "none" not found"#
                .into(),
        ),
    ];
    for (kind, path, change, expected) in table {
        for policy in ["Fail", "Ignore"] {
            let mut hook = hook(&cluster, address, path, change.clone());
            hook["failurePolicy"] = policy.into();
            let name = hook["name"].as_str().unwrap_or_default().to_owned();
            configure(&mut client, kind, vec![hook]).await;
            let (code, response) = client.json(Method::POST, MAPS, map("a")).await;
            if policy == "Fail" {
                let message = response["message"].as_str().unwrap_or_default();
                let expected = format!(
                    "Internal error occurred: failed calling webhook \"{name}\": {expected}"
                );
                assert!(
                    code == 500 && message.starts_with(&expected),
                    "{expected}\n{message}"
                );
            } else {
                assert_eq!(code, 201, "{response}");
                client
                    .json(Method::DELETE, &format!("{MAPS}/a"), Value::Null)
                    .await;
            }
        }
        configure(&mut client, kind, vec![]).await;
    }
    configure(
        &mut client,
        "Mutating",
        vec![hook(&cluster, address, "/nowhere", json!({}))],
    )
    .await;
    let (code, response) = client.json(Method::POST, MAPS, map("a")).await;
    assert_eq!(code, 500, "a patch that does not fit: {response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_are_asked_about_what_they_select() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (address, seen) = webhooks(&cluster).await;
    let hook = |path: &str, change: Value| hook(&cluster, address, path, change);
    let labels = |key: &str, value: &str| json!({ "matchLabels": { key: value } });
    let hooks = vec![
        hook(
            "/here",
            json!({ "namespaceSelector": labels("kubernetes.io/metadata.name", "default") }),
        ),
        hook(
            "/there",
            json!({ "namespaceSelector": labels("kubernetes.io/metadata.name", "other") }),
        ),
        hook("/labelled", json!({ "objectSelector": labels("a", "b") })),
        hook(
            "/scaled",
            json!({ "rules": [
            { "operations": ["UPDATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments/scale"] },
        ] }),
        ),
    ];
    configure(&mut client, "Validating", hooks).await;
    let paths = || -> Vec<String> {
        seen.lock()
            .expect("a log")
            .drain(..)
            .map(|(path, _)| path)
            .collect()
    };
    client.json(Method::POST, MAPS, map("a")).await;
    assert_eq!(paths(), ["/here"]);
    client
        .json(
            Method::PATCH,
            &format!("{MAPS}/a"),
            json!({ "metadata": { "labels": { "a": "b" } } }),
        )
        .await;
    let mut asked = paths();
    asked.sort();
    assert_eq!(asked, ["/here", "/labelled"]);

    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
    let spec = json!({ "selector": { "matchLabels": { "a": "b" } }, "template": template });
    client
        .json(
            Method::POST,
            deployments,
            json!({ "metadata": { "name": "d" }, "spec": spec }),
        )
        .await;
    let (code, scale) = client
        .json(
            Method::PATCH,
            &format!("{deployments}/d/scale"),
            json!({ "spec": { "replicas": 5 } }),
        )
        .await;
    assert_eq!(
        (code, &scale["spec"]["replicas"]),
        (200, &json!(5)),
        "{scale}"
    );
    let asked = std::mem::take(&mut *seen.lock().expect("a log"));
    let [(path, request)] = &asked[..] else {
        panic!("{asked:?}")
    };
    assert_eq!(
        (path.as_str(), &request["kind"]["kind"]),
        ("/scaled", &json!("Scale"))
    );
    let replicas = |object: &str| request[object]["spec"]["replicas"].clone();
    assert_eq!(
        (replicas("object"), replicas("oldObject")),
        (json!(5), json!(1))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_for_it_sees_later_changes() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (address, seen) = webhooks(&cluster).await;
    let hook = |path: &str, change: Value| hook(&cluster, address, path, change);
    let again = json!({ "reinvocationPolicy": "IfNeeded" });
    let hooks = vec![
        hook("/first", again),
        hook("/once", json!({})),
        hook("/data", json!({})),
    ];
    configure(&mut client, "Mutating", hooks).await;
    client
        .json(Method::POST, &format!("{MAPS}?dryRun=All"), map("a"))
        .await;
    let asked = std::mem::take(&mut *seen.lock().expect("a log"));
    let paths: Vec<&str> = asked.iter().map(|(path, _)| path.as_str()).collect();
    assert_eq!(paths, ["/first", "/once", "/data", "/first"]);
    let (_, last) = asked.last().expect("a question");
    assert_eq!(
        (&last["object"]["data"], &last["dryRun"]),
        (&json!({"made": "here"}), &json!(true))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_that_calls_back_into_itself_times_out_and_can_be_removed() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (called, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let address = listen(&cluster, move |_, _| called.send(()).ok().and(None)).await;
    configure(
        &mut client,
        "Validating",
        vec![hook(
            &cluster,
            address,
            "/again",
            json!({"timeoutSeconds": 3}),
        )],
    )
    .await;
    // A read has the cache catch up.
    client.json(Method::GET, MAPS, Value::Null).await;
    // For each review it makes a ConfigMap, of which it gets a review.
    let webhook = async {
        while calls.recv().await.is_some() {
            let mut own = cluster.rest(ADMIN).await;
            tokio::spawn(async move { own.json(Method::POST, MAPS, map("inner")).await });
        }
    };
    let user = async {
        let (code, status) = client.json(Method::POST, MAPS, map("outer")).await;
        assert!(
            code == 500 && status.to_string().contains("context deadline exceeded"),
            "{status}"
        );
        let configuration = format!("{GROUP}/validatingwebhookconfigurations/test");
        assert_eq!(
            client
                .json(Method::DELETE, &configuration, Value::Null)
                .await
                .0,
            200
        );
        assert_eq!(
            client
                .json(Method::GET, &format!("{MAPS}/outer"), Value::Null)
                .await
                .0,
            404
        );
        assert_eq!(client.json(Method::POST, MAPS, map("outer")).await.0, 201);
    };
    tokio::select! {
        () = webhook => unreachable!("the listener keeps its sender"),
        () = user => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_neither_moves_an_object_nor_spoils_its_owners() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (address, _) = webhooks(&cluster).await;
    configure(
        &mut client,
        "Mutating",
        vec![hook(&cluster, address, "/move", json!({}))],
    )
    .await;
    assert_eq!(client.json(Method::POST, MAPS, map("a")).await.0, 400);

    configure(
        &mut client,
        "Mutating",
        vec![hook(&cluster, address, "/owners", json!({}))],
    )
    .await;
    let filled = json!({"metadata": {"name": "a"}, "data": {"a": "1"}});
    let (_, made) = client
        .json(Method::POST, &format!("{MAPS}?fieldManager=me"), filled)
        .await;
    assert_eq!(
        made["metadata"]["managedFields"][0]["manager"], "me",
        "{made}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_is_no_delete_to_webhooks() {
    const NAMESPACE: &str = "/api/v1/namespaces/default";
    let (cluster, mut client) = Cluster::with_admin().await;
    let (address, _) = webhooks(&cluster).await;
    client
        .json(
            Method::POST,
            &format!("{NAMESPACE}/serviceaccounts"),
            map("default"),
        )
        .await;
    let pod =
        json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    client
        .json(Method::POST, &format!("{NAMESPACE}/pods"), pod)
        .await;
    let rules = json!([{"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]);
    configure(
        &mut client,
        "Validating",
        vec![hook(&cluster, address, "/deny", json!({ "rules": rules }))],
    )
    .await;
    let path = format!("{NAMESPACE}/pods/a");
    assert_eq!(client.json(Method::DELETE, &path, Value::Null).await.0, 403);
    assert_eq!(
        client
            .json(Method::POST, &format!("{path}/eviction"), map("a"))
            .await
            .0,
        201
    );
    assert_eq!(client.json(Method::GET, &path, Value::Null).await.0, 404);
}
