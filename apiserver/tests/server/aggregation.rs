//! Extension API servers end to end: how they are registered, asked and looked after.

use std::net::SocketAddr;

use http::{Method, Response, StatusCode, request::Parts};
use hyper_util::rt::TokioIo;
use keelson_wait::eventually;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    custom::get,
    harness::{Cluster, NOBODY, Rest, own_loopback},
    listener::listen,
};

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const THINGS: &str = "/apis/things.example.com/v1/things";

/// Tells who it believes to be asked by.
async fn things(cluster: &Cluster) -> SocketAddr {
    let response = |head: &Parts, body: Value| {
        if head.headers.contains_key("upgrade") {
            let upgrade = Response::builder()
                .status(101)
                .header("connection", "upgrade")
                .header("upgrade", "websocket");
            return Some(upgrade.body(String::new()).expect("a response"));
        }
        let headers = |name: &str| -> Vec<String> {
            let values = head.headers.get_all(name).iter();
            values
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                .collect()
        };
        let seen = json!({
            "method": head.method.as_str(),
            "path": head.uri.to_string(),
            "user": headers("x-remote-user"),
            "groups": headers("x-remote-group"),
            "tokens": headers("authorization"),
            "host": headers("host"),
            "body": body,
        });
        Some(
            Response::builder()
                .status(202)
                .header("x-own", "1")
                .body(seen.to_string())
                .expect("a response"),
        )
    };
    listen(cluster, response).await
}

/// A Service of another name for this machine, and an APIService that leads there.
pub async fn register(client: &mut Rest, address: SocketAddr) {
    let ports = json!([{ "port": address.port() }]);
    let spec =
        json!({ "type": "ExternalName", "externalName": address.ip().to_string(), "ports": ports });
    let path = "/api/v1/namespaces/default/services";
    client
        .create(
            path,
            json!({ "metadata": { "name": "things" }, "spec": spec }),
        )
        .await;
    let spec = json!({
        "group": "things.example.com", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 10,
        "insecureSkipTLSVerify": true,
        "service": { "namespace": "default", "name": "things", "port": address.port() },
    });
    let object = json!({ "metadata": { "name": "v1.things.example.com" }, "spec": spec });
    client.create(SERVICES, object).await;
}

async fn until(client: &mut Rest, status: &str) -> Value {
    let has_status = |service: &Value| service["status"]["conditions"][0]["status"] == status;
    client
        .once(&format!("{SERVICES}/v1.things.example.com"), has_status)
        .await["status"]["conditions"][0]
        .take()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_api_server_serves_its_group() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (code, _) = client.json(Method::GET, THINGS, Value::Null).await;
    assert_eq!(code, 404);
    register(&mut client, things(&cluster).await).await;
    let condition = until(&mut client, "True").await;
    assert_eq!(
        (&condition["reason"], &condition["message"]),
        (&json!("Passed"), &json!("all checks passed"))
    );

    let (code, headers, seen) = client
        .send(
            Method::POST,
            &format!("{THINGS}?dryRun=All"),
            &[("x-remote-user", "root")],
            r#"{"a":1}"#,
        )
        .await;
    let seen: Value = serde_json::from_slice(&seen).expect("JSON");
    assert_eq!(
        (code, &headers["x-own"]),
        (StatusCode::ACCEPTED, &"1".parse().expect("a value"))
    );
    let expected = json!({
        "method": "POST",
        "path": format!("{THINGS}?dryRun=All"),
        "user": ["admin"],
        "groups": ["system:masters", "system:authenticated"],
        "tokens": [],
        "host": ["things.default.svc"],
        "body": { "a": 1 },
    });
    assert_eq!(seen, expected);

    let (code, refused) = cluster
        .rest(NOBODY)
        .await
        .json(Method::GET, THINGS, Value::Null)
        .await;
    assert_eq!(code, 403);
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(
        message.contains("cannot list resource \"things\" in API group \"things.example.com\""),
        "{message}"
    );

    let upgrade = [("connection", "upgrade"), ("upgrade", "websocket")];
    let mut response = client.open(Method::GET, THINGS, &upgrade, "").await;
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut stream = TokioIo::new(hyper::upgrade::on(&mut response).await.expect("an upgrade"));
    stream.write_all(b"hello").await.expect("room");
    let mut heard = [0; 5];
    stream.read_exact(&mut heard).await.expect("a response");
    assert_eq!(&heard, b"hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_gone_is_told_of() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    // The port was this test's own, and nobody listens there any more.
    let listener = std::net::TcpListener::bind((own_loopback(), 0)).expect("a port");
    let nobody = listener.local_addr().expect("an address");
    drop(listener);
    register(&mut client, nobody).await;
    let condition = until(&mut client, "False").await;
    assert_eq!(condition["reason"], "FailedDiscoveryCheck");
    let message = condition["message"].as_str().unwrap_or_default();
    assert!(
        message.ends_with("connect: connection refused"),
        "{message}"
    );
    let (code, _, body) = client.send(Method::GET, THINGS, &[], "").await;
    assert_eq!(
        (code, &body[..]),
        (
            StatusCode::SERVICE_UNAVAILABLE,
            &b"service unavailable\n"[..]
        )
    );

    client
        .json(
            Method::DELETE,
            "/api/v1/namespaces/default/services/things",
            Value::Null,
        )
        .await;
    eventually("the missing Service is noticed", async || {
        until(&mut client, "False").await["reason"] == "ServiceNotFound"
    })
    .await;

    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    // It is written when the server's own versions are listed.
    eventually(path, async || get(&mut client, path).await.0 == 200).await;
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let (_, _, listed) = client.send(Method::GET, SERVICES, &table, "").await;
    let listed: Value = serde_json::from_slice(&listed).expect("JSON");
    let rows: Vec<&Value> = listed["rows"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|row| &row["cells"])
        .collect();
    let row = |name: &str| {
        rows.iter()
            .find(|cells| cells[0] == name)
            .map(|cells| (cells[1].clone(), cells[2].clone()))
    };
    assert_eq!(row("v1."), Some((json!("Local"), json!("True"))));
    assert_eq!(row("v1.apps"), Some((json!("Local"), json!("True"))));
    let own = Some((json!("default/things"), json!("False (ServiceNotFound)")));
    assert_eq!(row("v1.things.example.com"), own);

    let (_, trust) = client.json(Method::GET, path, Value::Null).await;
    assert_eq!(
        trust["data"]["requestheader-allowed-names"],
        "[\"front-proxy-client\"]"
    );
    assert!(
        trust["data"]["client-ca-file"]
            .as_str()
            .is_some_and(|pem| pem.starts_with("-----BEGIN")),
        "{trust}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_extension_api_server_serves_is_discovered_and_described() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let response = |head: &Parts, _: Value| {
        let document = match head.uri.path() {
            "/apis/things.example.com/v1" => json!({"resources": [
                {"name": "things/status", "kind": "Thing", "verbs": ["get"]},
                {"name": "things", "kind": "Thing", "verbs": ["list"], "categories": ["all"]}]}),
            "/openapi/v2" => json!({
                "paths": {THINGS: {"parameters": [{"$ref": "#/parameters/body"}]}, "/api/v1/pods": {"x-its": 1}},
                "parameters": {"body": {"in": "body", "schema": {"$ref": "#/definitions/Thing"}}},
                "definitions": {"Thing": {"type": "object"}, "Unused": {}}}),
            "/openapi/v3" => {
                json!({"paths": {"apis/things.example.com/v1": {"serverRelativeURL": "/any?hash=1"}}})
            }
            _ => json!({"asked": head.uri.to_string()}),
        };
        Some(Response::new(document.to_string()))
    };
    register(&mut client, listen(&cluster, response).await).await;
    until(&mut client, "True").await;
    let things = &discovered(&mut client).await["resources"][0];
    assert_eq!(
        json!([
            things["categories"],
            things["subresources"][0]["subresource"]
        ]),
        json!([["all"], "status"])
    );
    assert_eq!(
        get(&mut client, "/apis/things.example.com").await.1["preferredVersion"]["version"],
        "v1"
    );

    let (_, v2) = get(&mut client, "/openapi/v2").await;
    assert_eq!(v2["paths"][THINGS]["parameters"][0]["in"], "body");
    assert_eq!(v2["definitions"]["Thing"]["type"], "object");
    assert!(
        v2["definitions"]["Unused"].is_null() && v2["paths"]["/api/v1/pods"]["x-its"].is_null()
    );
    let address = "/openapi/v3/apis/things.example.com/v1?hash=1";
    assert_eq!(
        get(&mut client, "/openapi/v3").await.1["paths"]["apis/things.example.com/v1"]["serverRelativeURL"],
        address
    );
    assert_eq!(get(&mut client, address).await.1["asked"], address);

    client
        .json(
            Method::DELETE,
            "/api/v1/namespaces/default/services/things",
            Value::Null,
        )
        .await;
    until(&mut client, "False").await;
    assert_eq!(discovered(&mut client).await["freshness"], "Stale");
}

/// The extension server's version in aggregated discovery.
async fn discovered(client: &mut Rest) -> Value {
    let accept = [(
        "accept",
        "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
    )];
    let all: Value =
        serde_json::from_slice(&client.send(Method::GET, "/apis", &accept, "").await.2)
            .expect("JSON");
    let mut groups = all["items"].as_array().into_iter().flatten();
    groups
        .find(|group| group["metadata"]["name"] == "things.example.com")
        .expect("the group")["versions"][0]
        .clone()
}
