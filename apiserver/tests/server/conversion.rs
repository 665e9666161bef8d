//! Versions of a custom kind that a webhook converts: v1 has `hostPort`, v2 has `host` and `port`.

use std::sync::{Arc, Mutex};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, Response, request::Parts};
use serde_json::{Value, json};

use crate::apply::{apply_at, managers};
use crate::custom::{DEFINITIONS, define, get};
use crate::harness::{ADMIN, Cluster, Events, Rest};
use crate::listener::listen;

const V1: &str = "/apis/example.com/v1/namespaces/default/gates";
const V2: &str = "/apis/example.com/v2/namespaces/default/gates";

#[derive(Default)]
struct Webhook {
    converted: usize,
    /// A place in its responses, and what it wrongly puts there.
    fault: Option<(&'static str, Value)>,
}

fn convert(object: &Value, to: &Value) -> Value {
    let mut object = object.clone();
    let text = |field: &str| object[field].as_str().unwrap_or_default().to_owned();
    let (both, host, port) = (text("hostPort"), text("host"), text("port"));
    // It leaves the other version's fields in, for the server to prune.
    match both.split_once(':') {
        Some((host, port)) => (object["host"], object["port"]) = (host.into(), port.into()),
        None if host.is_empty() => {}
        None => object["hostPort"] = format!("{host}:{port}").into(),
    }
    object["apiVersion"] = to.clone();
    object["metadata"]["finalizers"] = json!(["example.com/not-its-business"]);
    object["metadata"]["labels"] = json!({"converted": "yes"});
    object
}

fn versions(stored: &str) -> Value {
    let version = |name: &str, fields: &[&str]| {
        let properties = Value::from_iter(
            fields
                .iter()
                .map(|field| (*field, json!({"type": "string"}))),
        );
        json!({"name": name, "served": true, "storage": name == stored,
            "selectableFields": [{"jsonPath": format!(".{}", fields[0])}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}})
    };
    json!([
        version("v1", &["hostPort"]),
        version("v2", &["host", "port"])
    ])
}

/// With the object `front`, stored as v1.
async fn start() -> (Cluster, Rest, Arc<Mutex<Webhook>>) {
    let (cluster, mut client) = Cluster::with_admin().await;
    let webhook = Arc::<Mutex<Webhook>>::default();
    let state = webhook.clone();
    let response = move |_: &Parts, mut review: Value| {
        let (request, mut state) = (review["request"].take(), state.lock().expect("a state"));
        let objects = request["objects"]
            .as_array()?
            .iter()
            .map(|object| convert(object, &request["desiredAPIVersion"]));
        state.converted += objects.len();
        let objects = Value::from_iter(objects);
        review["response"] = json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects});
        if let Some((path, value)) = &state.fault {
            *review.pointer_mut(path).expect("a place") = value.clone();
        }
        Some(Response::new(review.to_string()))
    };
    let address = listen(&cluster, response).await;
    let ca = BASE64_STANDARD
        .encode(std::fs::read(cluster.directory.path().join("ca.crt")).expect("a CA"));
    let definition = json!({"metadata": {"name": "gates.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "gates", "kind": "Gate"},
        "versions": versions("v1"),
        "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"],
            "clientConfig": {"url": format!("https://{address}/convert"), "caBundle": ca}}},
    }});
    define(&mut client, definition).await;
    client
        .create(
            V1,
            json!({"metadata": {"name": "front"}, "hostPort": "a:1"}),
        )
        .await;
    (cluster, client, webhook)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_verb_speaks_its_own_version() {
    let (cluster, mut client, webhook) = start().await;
    let (_, front) = get(&mut client, &format!("{V2}/front")).await;
    assert_eq!(
        json!([front["host"], front["port"], front["hostPort"]]),
        json!(["a", "1", null])
    );
    assert_eq!(
        json!([front["metadata"]["labels"], front["metadata"]["finalizers"]]),
        json!([{"converted": "yes"}, null])
    );
    assert_eq!(
        get(&mut client, V2).await.1["items"],
        json!([front]),
        "items say what they are"
    );

    let mut watcher = cluster.rest(ADMIN).await;
    let watch = watcher
        .open(
            Method::GET,
            &format!("{V2}?watch=1&fieldSelector=host%3Da"),
            &[],
            "",
        )
        .await;
    let mut events = Events::new(watch.into_body());
    assert_eq!(
        events.next().await,
        Some(json!({"type": "ADDED", "object": front}))
    );
    assert_eq!(
        webhook.lock().expect("a state").converted,
        1,
        "once for all readers"
    );

    let back = client
        .create(
            V2,
            json!({"metadata": {"name": "back"}, "host": "b", "port": "2"}),
        )
        .await;
    assert_eq!(
        get(&mut client, &format!("{V1}/back")).await.1["hostPort"],
        "b:2"
    );
    assert_eq!(
        get(&mut client, &format!("{V2}?fieldSelector=host%3Db"))
            .await
            .1["items"],
        json!([back])
    );
    for (name, host, seen) in [("back", "a", "ADDED"), ("front", "c", "DELETED")] {
        assert_eq!(
            client
                .json(
                    Method::PATCH,
                    &format!("{V2}/{name}"),
                    json!({"host": host})
                )
                .await
                .0,
            200
        );
        let event = events.next().await.expect("an event");
        assert_eq!(
            json!([
                event["type"],
                event["object"]["metadata"]["name"],
                event["object"]["host"]
            ]),
            json!([seen, name, "a"])
        );
    }
    assert_eq!(
        client
            .json(
                Method::DELETE,
                &format!("{V2}?fieldSelector=host%3Da"),
                Value::Null
            )
            .await
            .0,
        200
    );
    let (_, left) = get(&mut client, V1).await;
    assert_eq!(
        json!([left["items"][0]["hostPort"], left["items"][1]]),
        json!(["c:1", null])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_write_moves_an_object_to_the_new_storage_version() {
    let (mut cluster, mut client, webhook) = start().await;
    let change = json!({"spec": {"versions": versions("v2")}});
    assert_eq!(
        client
            .json(
                Method::PATCH,
                &format!("{DEFINITIONS}/gates.example.com"),
                change
            )
            .await
            .0,
        200
    );
    cluster.restart().await;
    let mut client = cluster.rest(ADMIN).await;
    let path = format!("{V2}/front");
    let (_, front) = get(&mut client, &path).await;
    let (_, moved) = client.json(Method::PUT, &path, front.clone()).await;
    assert_ne!(
        moved["metadata"]["resourceVersion"],
        front["metadata"]["resourceVersion"]
    );
    webhook.lock().expect("a state").fault = Some(("", Value::Null));
    assert_eq!(
        client.json(Method::PUT, &path, moved.clone()).await,
        (200, moved)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_sees_the_version_that_it_names_and_a_quota_counts_each_object_once() {
    let (_cluster, mut client, _) = start().await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["v2"], "operations": ["CREATE"], "resources": ["gates"]});
    let spec = json!({"reinvocationPolicy": "Never", "matchConstraints": {"resourceRules": [rule]}, "mutations": [
        {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{port: object.port + '0'}"}}]});
    let named = |spec: Value| json!({"metadata": {"name": "gates"}, "spec": spec});
    client
        .create(&format!("{group}/mutatingadmissionpolicies"), named(spec))
        .await;
    client
        .create(
            &format!("{group}/mutatingadmissionpolicybindings"),
            named(json!({"policyName": "gates"})),
        )
        .await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    client
        .create(
            quotas,
            named(json!({"hard": {"count/gates.example.com": "2"}})),
        )
        .await;
    crate::policies::until_used(
        &mut client,
        "gates",
        json!({"count/gates.example.com": "1"}),
    )
    .await;

    let gate = |name: &str| json!({"metadata": {"name": name}, "hostPort": "b:8"});
    assert_eq!(client.create(V1, gate("back")).await["hostPort"], "b:80");
    assert_eq!(client.json(Method::POST, V1, gate("third")).await.0, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_webhook_harms_only_who_needs_it() {
    let (cluster, mut client, webhook) = start().await;
    for (path, value, told) in [
        ("", json!("<html>"), "failed: expected webhook response of"),
        ("/response", json!(7), "failed: no response provided"),
        (
            "/response/uid",
            json!("other"),
            "failed: expected response.uid=",
        ),
        (
            "/response/result",
            json!({"status": "Failure", "message": "not today"}),
            "failed: not today",
        ),
        (
            "/response/convertedObjects",
            json!([]),
            "returned 0 objects, expected 1",
        ),
        (
            "/response/convertedObjects/0",
            json!([]),
            "invalid groupVersion",
        ),
        (
            "/response/convertedObjects/0/metadata/name",
            json!("side"),
            "must have the same name: front != side",
        ),
        (
            "/response/convertedObjects/0/metadata/labels",
            json!({"a": 1}),
            "must be a map of strings",
        ),
        (
            "/response/convertedObjects/0/metadata/labels",
            json!({"a b": ""}),
            "metadata.labels: Invalid value",
        ),
    ] {
        webhook.lock().expect("a state").fault = Some((path, value));
        let (code, status) = get(&mut client, V2).await;
        let message = status["message"].as_str().unwrap_or_default();
        assert!(
            code == 500 && message.starts_with("conversion webhook for") && message.contains(told),
            "{status}"
        );
    }
    let mut watcher = cluster.rest(ADMIN).await;
    let mut events = Events::new(
        watcher
            .open(Method::GET, &format!("{V2}?watch=1"), &[], "")
            .await
            .into_body(),
    );
    assert_eq!(events.next().await.expect("an event")["type"], "ERROR");
    assert_eq!(events.next().await, None);

    let mut events = Events::new(
        watcher
            .open(Method::GET, &format!("{V1}?watch=1"), &[], "")
            .await
            .into_body(),
    );
    assert_eq!(
        events.next().await.expect("an event")["object"]["hostPort"],
        "a:1"
    );
    client
        .json(
            Method::DELETE,
            &format!("{DEFINITIONS}/gates.example.com"),
            Value::Null,
        )
        .await;
    assert_eq!(events.next().await.expect("an event")["type"], "DELETED");
}

#[tokio::test(flavor = "multi_thread")]
async fn ownership_follows_a_field_through_the_webhook() {
    let (_cluster, mut client, webhook) = start().await;
    let apply = async |client: &mut Rest, version: &str, manager: &str, mut config: Value| {
        (config["apiVersion"], config["kind"]) =
            (format!("example.com/{version}").into(), "Gate".into());
        config["metadata"] = json!({"name": "side"});
        let path = format!("/apis/example.com/{version}/namespaces/default/gates/side");
        apply_at(client, &path, manager, false, &config).await.1
    };
    apply(&mut client, "v1", "old", json!({"hostPort": "a:1"})).await;
    let refused = apply(&mut client, "v2", "new", json!({"port": "2"})).await;
    assert_eq!(
        refused["message"],
        "Apply failed with 1 conflict: conflict with \"old\": .hostPort"
    );
    apply(&mut client, "v2", "new", json!({"host": "a", "port": "1"})).await;
    assert_eq!(
        apply(&mut client, "v1", "old", json!({})).await["hostPort"],
        "a:1",
        "the other still wants it"
    );
    let left = apply(&mut client, "v1", "new", json!({})).await;
    assert_eq!(
        json!([left["kind"], left["hostPort"]]),
        json!(["Gate", null]),
        "{left}"
    );

    apply(&mut client, "v1", "old", json!({"hostPort": "a:1"})).await;
    let (_, taken) = client
        .json(
            Method::PATCH,
            &format!("{V2}/side?fieldManager=editor"),
            json!({"port": "3"}),
        )
        .await;
    assert!(
        !managers(&taken).contains(&"old Apply".to_owned()) && taken["port"] == "3",
        "{taken}"
    );
    // Without its webhook an object can still be repaired in the version in which it is stored.
    webhook.lock().expect("a state").fault = Some(("", Value::Null));
    assert_eq!(
        client
            .json(
                Method::PATCH,
                &format!("{V1}/side"),
                json!({"hostPort": "b:4"})
            )
            .await
            .0,
        200
    );
}
