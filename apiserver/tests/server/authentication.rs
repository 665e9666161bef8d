//! The chain of authenticators: passwords, token files, the webhook, bootstrap tokens and anonymous
//! requests.

mod oidc;
mod revocation;

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use http::{Method, Response, request::Parts};
use keelson_wait::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Rest};
use crate::listener::listen;

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const CLUSTER_INFO: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";

/// The user that a request with these headers is, or the status code of its error.
async fn who(client: &mut Rest, headers: &[(&str, &str)]) -> Value {
    let headers = [headers, &[("content-type", "application/json")]].concat();
    let (code, _, body) = client
        .send(
            Method::POST,
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            &headers,
            "{}",
        )
        .await;
    let review: Value = serde_json::from_slice(&body).expect("JSON");
    review
        .pointer("/status/userInfo")
        .cloned()
        .unwrap_or(code.as_u16().into())
}

async fn bearer(cluster: &Cluster, token: &str) -> Value {
    who(&mut cluster.rest(token).await, &[]).await
}

/// The status of a TokenReview.
async fn review(cluster: &Cluster, token: &str, audiences: &[&str]) -> Value {
    let body = json!({ "spec": { "token": token, "audiences": audiences } });
    let mut admin = cluster.rest(ADMIN).await;
    admin
        .json(
            Method::POST,
            "/apis/authentication.k8s.io/v1/tokenreviews",
            body,
        )
        .await
        .1["status"]
        .take()
}

/// Returns its path.
fn write(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.directory.path().join(name);
    std::fs::write(&path, text).expect("a writable directory");
    path.display().to_string()
}

fn respond(code: u16, body: Value) -> Option<Response<String>> {
    Some(
        Response::builder()
            .status(code)
            .body(body.to_string())
            .expect("a response"),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_files_and_the_webhook_are_asked_in_order() {
    let mut cluster = Cluster::start().await;
    let basic = |pair: &str| format!("Basic {}", BASE64_STANDARD.encode(pair));
    // By default a password means nothing, and an anonymous user may not ask who it is.
    assert_eq!(
        who(
            &mut cluster.anonymous().await,
            &[("authorization", &basic("ada:a,b"))]
        )
        .await,
        403
    );

    let seen = Arc::new(Mutex::new(Vec::new()));
    let reviews = seen.clone();
    let webhook = listen(&cluster, move |_: &Parts, review: Value| {
        reviews.lock().push(review.clone());
        let user =
            json!({ "username": "hook", "uid": "7", "groups": ["g"], "extra": { "a": ["b"] } });
        let status = match review["spec"]["token"].as_str().unwrap_or_default() {
            "known" => json!({ "authenticated": true, "user": user }),
            "for-vault" => json!({ "authenticated": true, "user": user, "audiences": ["vault"] }),
            "locked" => {
                json!({ "authenticated": false, "error": "the account is locked", "user": user })
            }
            "nameless" => json!({ "authenticated": true }),
            _ => json!({ "authenticated": false }),
        };
        respond(200, json!({ "status": status }))
    })
    .await;
    let kubeconfig = format!(
        "clusters:\n- name: a\n  cluster: {{server: 'https://{webhook}/', certificate-authority: ca.crt}}"
    );
    let hash = bcrypt::hash("hashed", 4).expect("a hash");
    let passwords =
        format!("\u{feff}\"a,b\",ada,1,\"dev,ops\"\r\n\r\n# a comment\r\n{hash},bob,2\r\n");
    write(
        &cluster,
        "tokens.csv",
        &format!("\u{feff}{ADMIN},admin,1,system:masters\r\n\"t\",\"Doe, J\",2\r\n"),
    );
    cluster.flags = vec![
        format!(
            "--authentication-token-webhook-config-file={}",
            write(&cluster, "webhook", &kubeconfig)
        ),
        "--authentication-token-webhook-version=v1".to_owned(),
        format!(
            "--basic-auth-file={}",
            write(&cluster, "passwords", &passwords)
        ),
        "--anonymous-auth=false".to_owned(),
    ];
    cluster.restart().await;

    let mut client = cluster.anonymous().await;
    assert_eq!(client.send(Method::GET, "/healthz", &[], "").await.0, 401);
    let ada = who(&mut client, &[("authorization", &basic("ada:a,b"))]).await;
    assert_eq!(
        ada,
        json!({ "username": "ada", "uid": "1", "groups": ["dev", "ops", "system:authenticated"] })
    );
    for wrong in [
        "bob:wrong",
        "ada:a",
        "ada:",
        "ada",
        "eve:a,b",
        &format!("bob:{hash}"),
    ] {
        assert_eq!(
            who(&mut client, &[("authorization", &basic(wrong))]).await,
            401,
            "{wrong}"
        );
    }
    assert_eq!(
        who(&mut client, &[("authorization", &basic("bob:hashed"))]).await["username"],
        "bob"
    );

    // A password comes before a certificate, and that before a token. One that fails leaves the
    // decision to the next.
    let mut certified = cluster.with_certificate("admin").await;
    for (header, name) in [
        (basic("ada:a,b"), "ada"),
        (basic("ada:no"), "kubernetes-admin"),
        ("Bearer t".to_owned(), "kubernetes-admin"),
    ] {
        assert_eq!(
            who(&mut certified, &[("authorization", &header)]).await["username"],
            name
        );
    }
    assert_eq!(bearer(&cluster, "t").await["username"], "Doe, J");
    assert_eq!(seen.lock().len(), 0);

    let hook = json!({ "username": "hook", "uid": "7", "groups": ["g", "system:authenticated"], "extra": { "a": ["b"] } });
    for _ in 0..2 {
        assert_eq!(
            (
                bearer(&cluster, "known").await,
                bearer(&cluster, "unknown").await
            ),
            (hook.clone(), json!(401))
        );
    }
    let sent = seen.lock().clone();
    assert_eq!(
        (sent.len(), &sent[0]["apiVersion"]),
        (2, &json!("authentication.k8s.io/v1"))
    );
    assert_eq!(
        sent[0]["spec"]["audiences"],
        json!(["https://kubernetes.default.svc"])
    );
    for token in ["for-vault", "locked", "nameless"] {
        assert_eq!(bearer(&cluster, token).await, 401, "{token}");
    }
    assert_eq!(
        review(&cluster, "for-vault", &["vault", "other"]).await["audiences"],
        json!(["vault"])
    );
    assert_eq!(review(&cluster, "known", &[]).await["user"], hook);
    assert_eq!(
        review(&cluster, "known", &["vault"]).await["error"],
        "invalid bearer token"
    );
    assert_eq!(
        review(&cluster, "locked", &[]).await["error"],
        "[invalid bearer token, the account is locked]"
    );

    tokens_are_not_passed_on(&cluster).await;
}

async fn tokens_are_not_passed_on(cluster: &Cluster) {
    let extension = listen(cluster, |head: &Parts, _| {
        respond(200, format!("{:?}", head.headers).into())
    })
    .await;
    let mut admin = cluster.rest(ADMIN).await;
    let spec = json!({ "type": "ExternalName", "externalName": "127.0.0.1" });
    let service = json!({ "metadata": { "name": "echo" }, "spec": spec });
    assert_eq!(
        admin
            .json(Method::POST, "/api/v1/namespaces/default/services", service)
            .await
            .0,
        201
    );
    let spec = json!({ "group": "echo.example.com", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 1,
        "insecureSkipTLSVerify": true, "service": { "namespace": "default", "name": "echo", "port": extension.port() } });
    let registration = json!({ "metadata": { "name": "v1.echo.example.com" }, "spec": spec });
    let (services, path) = (
        "/apis/apiregistration.k8s.io/v1/apiservices",
        "/apis/echo.example.com/v1/headers",
    );
    assert_eq!(
        admin.json(Method::POST, services, registration).await.0,
        201
    );
    eventually("the extension is available", async || {
        admin.send(Method::GET, path, &[], "").await.0 == 200
    })
    .await;
    assert!(
        !admin
            .json(Method::GET, path, Value::Null)
            .await
            .1
            .to_string()
            .contains(ADMIN)
    );

    for (token, wanted) in [
        (BASE64_URL_SAFE_NO_PAD.encode(ADMIN), 200),
        ("!".to_owned(), 401),
    ] {
        let protocols = format!("base64url.bearer.authorization.k8s.io.{token}, chat");
        let headers = [
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-protocol", &protocols),
        ];
        let (code, _, echoed) = cluster
            .anonymous()
            .await
            .send(Method::GET, path, &headers, "")
            .await;
        let echoed = String::from_utf8_lossy(&echoed);
        assert!(
            code == wanted
                && !echoed.contains("bearer")
                && echoed.contains("chat") == (code == 200),
            "{echoed}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_tokens_authenticate_sign_and_expire() {
    let mut cluster = Cluster::start().await;
    let create = async |cluster: &Cluster, id: &str, mut data: Value| {
        data["token-id"] = id.into();
        let metadata = json!({ "name": format!("bootstrap-token-{id}") });
        let secret = json!({ "metadata": metadata, "type": "bootstrap.kubernetes.io/token", "stringData": data });
        assert_eq!(
            cluster
                .rest(ADMIN)
                .await
                .json(Method::POST, SECRETS, secret)
                .await
                .0,
            201
        );
    };
    let with = |key: &str, value: &str| json!({ "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true", key: value });
    create(
        &cluster,
        "abcdef",
        with("auth-extra-groups", "system:bootstrappers:a"),
    )
    .await;
    assert_eq!(bearer(&cluster, "abcdef.0123456789abcdef").await, 401);

    cluster.flags = vec!["--enable-bootstrap-token-auth".to_owned()];
    cluster.restart().await;
    let groups = [
        "system:bootstrappers",
        "system:bootstrappers:a",
        "system:authenticated",
    ];
    let user = json!({ "username": "system:bootstrap:abcdef", "groups": groups });
    assert_eq!(bearer(&cluster, "abcdef.0123456789abcdef").await, user);
    assert_eq!(
        review(&cluster, "abcdef.0123456789abcdef", &[]).await["user"],
        user
    );
    assert_eq!(bearer(&cluster, "abcdef.0123456789abcde0").await, 401);
    for (id, key, value) in [
        ("master", "auth-extra-groups", "system:masters"),
        ("unused", "usage-bootstrap-authentication", "false"),
        ("passed", "expiration", "2020-01-01T00:00:00Z"),
        ("notime", "expiration", "tomorrow"),
    ] {
        create(&cluster, id, with(key, value)).await;
        assert_eq!(
            bearer(&cluster, &format!("{id}.0123456789abcdef")).await,
            401,
            "{id}"
        );
    }
    let soon = jiff::Timestamp::now() + Duration::from_secs(2);
    create(
        &cluster,
        "briefs",
        with("expiration", &format!("{soon:.0}")),
    )
    .await;
    let mut admin = cluster.rest(ADMIN).await;
    admin
        .once(SECRETS, |list| {
            list["items"]
                .as_array()
                .is_some_and(|items| items.len() == 3)
        })
        .await;

    // The content and the signature are those of upstream's test of its signer.
    const SIGNATURE: &str =
        "eyJhbGciOiJIUzI1NiIsImtpZCI6Impvc2h1YSJ9..VShe2taLd-YTrmWuRkcL_8QTNDHYxQIEBsAYYiIj1_8";
    create(
        &cluster,
        "joshua",
        json!({ "token-secret": "my voice is my passcode", "usage-bootstrap-signing": "true" }),
    )
    .await;
    let info = admin
        .once(CLUSTER_INFO, |info| {
            info["data"]["jws-kubeconfig-joshua"].is_string()
        })
        .await;
    assert!(
        info["data"]["kubeconfig"]
            .to_string()
            .contains("certificate-authority-data"),
        "{info}"
    );
    let content = json!({ "data": { "kubeconfig": "Hello from the other side. I must have called a thousand times." } });
    assert_eq!(
        admin.json(Method::PATCH, CLUSTER_INFO, content).await.0,
        200
    );
    admin
        .once(CLUSTER_INFO, |info| {
            info["data"]["jws-kubeconfig-joshua"] == SIGNATURE
        })
        .await;
    admin
        .json(
            Method::DELETE,
            &format!("{SECRETS}/bootstrap-token-joshua"),
            Value::Null,
        )
        .await;
    admin
        .once(CLUSTER_INFO, |info| {
            info["data"].as_object().is_some_and(|data| data.len() == 1)
        })
        .await;
}
