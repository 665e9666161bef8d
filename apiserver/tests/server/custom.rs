//! Custom kinds end to end: defined, used in every way, changed, and gone again.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Events, Rest};

pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const TABLE: (&str, &str) = ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");

fn version(name: &str, is_storage: bool) -> Value {
    json!({
        "name": name, "served": true, "storage": is_storage,
        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}},
        "selectableFields": [{"jsonPath": ".spec.color"}],
        "additionalPrinterColumns": [{"name": "Color", "type": "string", "jsonPath": ".spec.color"}],
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {
            "spec": {"type": "object", "required": ["color"], "properties": {
                "color": {"type": "string", "enum": ["red", "blue"]},
                "replicas": {"type": "integer", "minimum": 0, "default": 1},
                "parts": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                    "items": {"type": "object", "required": ["name"], "properties": {
                        "name": {"type": "string"}, "size": {"type": "integer"}}}},
            }},
            "status": {"type": "object", "properties": {"replicas": {"type": "integer"}}},
        }}},
    })
}

fn definition() -> Value {
    json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"], "categories": ["all"]},
            "versions": [version("v1", true)],
        },
    })
}

fn widget(name: &str, color: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"color": color}})
}

pub async fn get(client: &mut Rest, path: &str) -> (u16, Value) {
    client.json(Method::GET, path, Value::Null).await
}

/// Comes back when the definition says that its kind is there.
async fn until_established(client: &mut Rest, name: &str) {
    loop {
        let (_, definition) = get(client, &format!("{DEFINITIONS}/{name}")).await;
        let conditions = definition["status"]["conditions"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        if conditions
            .iter()
            .any(|condition| condition["type"] == "Established" && condition["status"] == "True")
        {
            return;
        }
        tokio::task::yield_now().await;
    }
}

pub async fn define(client: &mut Rest, definition: Value) {
    let name = definition["metadata"]["name"]
        .as_str()
        .expect("a name")
        .to_owned();
    client.create(DEFINITIONS, definition).await;
    until_established(client, &name).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_type_checked_against_a_custom_kind() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    define(&mut client, definition()).await;
    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["v1"], "resources": ["widgets"], "operations": ["CREATE"]});
    let validations = [
        "object.spec.color == object.metadata.labels.color",
        "object.spec.weight > 1",
    ];
    let validations = validations.map(|expression| json!({"expression": expression}));
    let policy = json!({"metadata": {"name": "p"}, "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": validations}});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
    let (_, policy) = client.json(Method::POST, path, policy).await;
    let warnings = policy["status"]["typeChecking"]["expressionWarnings"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    assert_eq!(warnings.len(), 1, "{policy}");
    assert!(
        warnings[0]["warning"]
            .to_string()
            .contains("undefined field 'weight'"),
        "{policy}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_of_a_custom_kind_are_like_others() {
    let mut cluster = Cluster::start().await;
    let mut client = cluster.rest(ADMIN).await;
    assert_eq!(get(&mut client, WIDGETS).await.0, 404);
    define(&mut client, definition()).await;

    let (code, made) = client.json(Method::POST, WIDGETS, widget("a", "red")).await;
    assert_eq!(
        (code, &made["spec"]),
        (201, &json!({"color": "red", "replicas": 1}))
    );
    assert_eq!(made["metadata"]["generation"], 1);
    let (code, refused) = client
        .json(Method::POST, WIDGETS, widget("b", "green"))
        .await;
    assert_eq!(code, 422);
    assert_eq!(
        refused["message"],
        "Widget.example.com \"b\" is invalid: spec.color: Unsupported value: \"green\": supported values: \"red\", \"blue\""
    );
    let mut typo = widget("b", "blue");
    typo["spec"]["colour"] = "blue".into();
    let strict = format!("{WIDGETS}?fieldValidation=Strict");
    let (code, refused) = client.json(Method::POST, &strict, typo.clone()).await;
    assert_eq!(code, 400);
    let text = "Widget in version \"v1\" cannot be handled as a Widget: strict decoding error: unknown field \"spec.colour\"";
    assert_eq!(refused["message"], text);
    let json = [("content-type", "application/json")];
    let (code, headers, body) = client
        .send(Method::POST, WIDGETS, &json, &typo.to_string())
        .await;
    assert_eq!(
        (code.as_u16(), &headers["warning"]),
        (
            201,
            &"299 - \"unknown field \\\"spec.colour\\\"\""
                .parse()
                .unwrap()
        )
    );
    assert!(!String::from_utf8_lossy(&body).contains("colour"));

    let (_, list) = get(
        &mut client,
        &format!("{WIDGETS}?fieldSelector=spec.color%3Dblue"),
    )
    .await;
    assert_eq!(
        (&list["kind"], list["items"].as_array().map(Vec::len)),
        (&json!("WidgetList"), Some(1))
    );
    let (_, _, table) = client.send(Method::GET, WIDGETS, &[TABLE], "").await;
    let table: Value = serde_json::from_slice(&table).expect("JSON");
    assert_eq!(table["rows"][0]["cells"], json!(["a", "red"]));

    let scale = format!("{WIDGETS}/a/scale");
    let (code, scaled) = client
        .json(Method::PATCH, &scale, json!({"spec": {"replicas": 5}}))
        .await;
    assert_eq!(
        (code, &scaled["spec"]["replicas"]),
        (200, &json!(5)),
        "{scaled}"
    );
    let status = format!("{WIDGETS}/a/status");
    let (code, told) = client
        .json(
            Method::PATCH,
            &status,
            json!({"status": {"replicas": 4}, "spec": {"replicas": 9}}),
        )
        .await;
    assert_eq!(
        (code, &told["status"]["replicas"], &told["spec"]["replicas"]),
        (200, &json!(4), &json!(5))
    );
    assert_eq!(told["metadata"]["generation"], 2);

    let apply = [("content-type", "application/apply-patch+yaml")];
    for (manager, part) in [("one", "x"), ("two", "y")] {
        let mut wanted = widget("c", "red");
        wanted["spec"]["parts"] = json!([{"name": part, "size": 1}]);
        let path = format!("{WIDGETS}/c?fieldManager={manager}");
        let (code, _, body) = client
            .send(Method::PATCH, &path, &apply, &wanted.to_string())
            .await;
        assert!(code.is_success(), "{}", String::from_utf8_lossy(&body));
    }
    let (_, merged) = get(&mut client, &format!("{WIDGETS}/c")).await;
    assert_eq!(
        merged["spec"]["parts"],
        json!([{"name": "x", "size": 1}, {"name": "y", "size": 1}])
    );

    cluster.restart().await;
    let mut client = cluster.rest(ADMIN).await;
    assert_eq!(
        get(&mut client, &format!("{WIDGETS}/a")).await.1["spec"]["replicas"],
        5
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_come_and_each_speaks_for_itself() {
    let (cluster, mut client) = Cluster::with_admin().await;
    define(&mut client, definition()).await;
    client.json(Method::POST, WIDGETS, widget("a", "red")).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let both = json!({"spec": {"versions": [version("v1", true), version("v2", false)]}});
    let (code, changed) = client.json(Method::PATCH, &path, both).await;
    assert_eq!(code, 200, "{changed}");

    let newer = WIDGETS.replace("/v1/", "/v2/");
    let (_, list) = get(&mut client, &newer).await;
    assert_eq!(
        (&list["apiVersion"], list["items"].as_array().map(Vec::len)),
        (&json!("example.com/v2"), Some(1)),
        "{list}"
    );
    let mut watcher = cluster.rest(ADMIN).await;
    let mut events = Events::new(
        watcher
            .open(Method::GET, &format!("{newer}?watch=true"), &[], "")
            .await
            .into_body(),
    );
    let first = events.next().await.expect("an event");
    assert_eq!(
        (
            &first["object"]["apiVersion"],
            &first["object"]["metadata"]["name"]
        ),
        (&json!("example.com/v2"), &json!("a"))
    );
    client.json(Method::POST, WIDGETS, widget("b", "red")).await;
    let next = events.next().await.expect("an event");
    assert_eq!(
        (&next["type"], &next["object"]["apiVersion"]),
        (&json!("ADDED"), &json!("example.com/v2"))
    );

    let (_, group) = get(&mut client, "/apis/example.com").await;
    assert_eq!(group["preferredVersion"]["version"], "v2");
    let (_, document) = get(&mut client, "/openapi/v3/apis/example.com/v2").await;
    let schema = &document["components"]["schemas"]["com.example.v2.Widget"];
    assert_eq!(
        schema["properties"]["spec"]["properties"]["replicas"]["default"],
        1
    );

    // The version goes, and its watch with it.
    let one = json!({"spec": {"versions": [version("v1", true)]}});
    client.json(Method::PATCH, &path, one).await;
    assert_eq!(events.next().await, None);
    assert_eq!(get(&mut client, &newer).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_definition_takes_its_objects_with_it() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    define(&mut client, definition()).await;
    let mut held = widget("held", "red");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    for object in [widget("free", "red"), held] {
        assert_eq!(client.json(Method::POST, WIDGETS, object).await.0, 201);
    }
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let (code, going) = client.json(Method::DELETE, &path, Value::Null).await;
    assert_eq!(
        (code, &going["metadata"]["finalizers"]),
        (200, &json!(["customresourcecleanup.apiextensions.k8s.io"])),
        "{going}"
    );
    loop {
        let (_, list) = get(&mut client, WIDGETS).await;
        if list["items"]
            .as_array()
            .is_some_and(|items| items.len() == 1)
        {
            break;
        }
        tokio::task::yield_now().await;
    }
    let (code, refused) = client
        .json(Method::POST, WIDGETS, widget("late", "red"))
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "widgets.example.com \"late\" is forbidden: create not allowed while custom resource definition is terminating"
    );
    let released = json!({"metadata": {"finalizers": null}});
    client
        .json(Method::PATCH, &format!("{WIDGETS}/held"), released)
        .await;
    // The server follows its definitions: the kind goes a moment after its own.
    for gone in [path.as_str(), WIDGETS, "/apis/example.com"] {
        while get(&mut client, gone).await.0 != 404 {
            tokio::task::yield_now().await;
        }
    }

    // The same again is a new kind without the old objects.
    define(&mut client, definition()).await;
    assert_eq!(get(&mut client, WIDGETS).await.1["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cleanup_that_was_cut_short_spares_the_objects_of_the_next_definition() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    define(&mut client, definition()).await;
    let mut held = widget("held", "red");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    assert_eq!(client.json(Method::POST, WIDGETS, held).await.0, 201);
    let path = format!("{DEFINITIONS}/widgets.example.com");
    client.json(Method::DELETE, &path, Value::Null).await;
    while get(&mut client, &format!("{WIDGETS}/held")).await.1["metadata"]["deletionTimestamp"]
        .is_null()
    {
        tokio::task::yield_now().await;
    }
    assert_eq!(
        client
            .json(
                Method::PATCH,
                &path,
                json!({"metadata": {"finalizers": null}})
            )
            .await
            .0,
        200
    );
    while get(&mut client, WIDGETS).await.0 != 404 {
        tokio::task::yield_now().await;
    }

    define(&mut client, definition()).await;
    // Each of them wakes the cleanup, if it still runs.
    let names: Vec<String> = (0..30).map(|number| format!("new-{number}")).collect();
    for name in &names {
        assert_eq!(
            client
                .json(Method::POST, WIDGETS, widget(name, "red"))
                .await
                .0,
            201
        );
    }
    for name in &names {
        assert_eq!(
            get(&mut client, &format!("{WIDGETS}/{name}")).await.0,
            200,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_that_would_do_harm_are_refused() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    define(&mut client, definition()).await;
    let with = |field: Value| {
        let mut version = version("v1", true);
        version["schema"]["openAPIV3Schema"]["properties"]["more"] = field;
        json!({"versions": [version]})
    };
    let (costly, least) = (
        json!([{"rule": "self.all(x, self.all(y, x == y))"}]),
        json!([{"rule": "self > 3"}]),
    );
    for (spec, told) in [
        (with(json!({})), "properties[more].type: Required value"),
        (
            with(
                json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-validations": costly}),
            ),
            "cost exceeds budget",
        ),
        (
            with(json!({"type": "integer", "default": 1, "x-kubernetes-validations": least})),
            "failed rule: self > 3",
        ),
        (json!({"scope": "Cluster"}), "field is immutable"),
        (
            json!({"versions": [version("v2", true)]}),
            "status.storedVersions[0]: Invalid value",
        ),
    ] {
        let (code, status) = client
            .json(
                Method::PATCH,
                &format!("{DEFINITIONS}/widgets.example.com"),
                json!({"spec": spec}),
            )
            .await;
        assert!(
            code == 422
                && status["message"]
                    .as_str()
                    .is_some_and(|message| message.contains(told)),
            "{status}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_the_status_changes_nothing_else() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    define(&mut client, definition()).await;
    client.json(Method::POST, WIDGETS, widget("a", "red")).await;
    let change = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"color": "blue"}, "status": {"replicas": 2}});
    let (_, now) = client
        .json(Method::PATCH, &format!("{WIDGETS}/a/status"), change)
        .await;
    assert_eq!(
        json!([
            now["metadata"]["labels"],
            now["spec"]["color"],
            now["status"]["replicas"]
        ]),
        json!([null, "red", 2])
    );
}
