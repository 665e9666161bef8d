//! Objects mean what they mean upstream: one canonical form, and equality by the schema, also for
//! what earlier releases stored.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Cluster, Rest};

const CORE: &str = "/api/v1/namespaces/default";
const APPS: &str = "/apis/apps/v1/namespaces/default";

pub fn workload(pod: Value) -> Value {
    let labels = json!({"app": "a"});
    json!({"metadata": {"name": "a"}, "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}})
}

fn pod(cpu: &str, memory: &str) -> Value {
    json!({"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu, "memory": memory}}}]})
}

async fn apply(client: &mut Rest, path: &str, object: &Value) -> Value {
    let (path, headers) = (
        format!("{path}?fieldManager=test"),
        [("content-type", "application/apply-patch+yaml")],
    );
    let (code, _, body) = client
        .send(Method::PATCH, &path, &headers, &object.to_string())
        .await;
    assert!(code.is_success(), "{body:?}");
    serde_json::from_slice(&body).expect("an object")
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_told_by_the_schema() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let sets = format!("{APPS}/daemonsets");
    client.create(&sets, workload(pod("1", "1Gi"))).await;
    let changes = [
        (json!({"hostNetwork": false, "nodeSelector": {}}), 1),
        (pod("1000m", "1073741824"), 1),
        (json!({"enableServiceLinks": false}), 2),
        (json!({"nodeSelector": {"a": ""}}), 3),
        (json!({"dnsConfig": {}}), 4),
    ];
    for (change, generation) in changes {
        let (_, set) = client
            .json(
                Method::PATCH,
                &format!("{sets}/a"),
                json!({"spec": {"template": {"spec": change}}}),
            )
            .await;
        assert_eq!(set["metadata"]["generation"], generation, "{change}: {set}");
        assert_eq!(
            set["metadata"]["annotations"]["deprecated.daemonset.template.generation"],
            generation.to_string()
        );
    }

    client
        .json(
            Method::POST,
            &format!("{CORE}/serviceaccounts"),
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let mut spec = pod("1", "1Gi");
    spec["automountServiceAccountToken"] = false.into();
    spec["schedulingGates"] = json!([{"name": "example.com/held"}]);
    client
        .create(
            &format!("{CORE}/pods"),
            json!({"metadata": {"name": "a"}, "spec": spec}),
        )
        .await;
    let term = json!({"weight": 1, "preference": {"matchExpressions": [{"key": "a", "operator": "Exists"}]}});
    let changes = [
        (json!({"automountServiceAccountToken": null}), 422),
        (json!({"securityContext": {"runAsUser": 0}}), 422),
        (pod("1", "1073741824"), 200),
        (
            json!({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}}}),
            200,
        ),
    ];
    for (change, expected) in changes {
        let (code, response) = client
            .json(
                Method::PATCH,
                &format!("{CORE}/pods/a"),
                json!({"spec": change}),
            )
            .await;
        assert_eq!(code, expected, "{change}: {response}");
    }

    // The server's own `lastProbeTime: null` is no difference from what a client sends back.
    let (_, stored) = client
        .json(Method::GET, &format!("{CORE}/pods/a"), Value::Null)
        .await;
    let (_, again) = client
        .json(
            Method::PUT,
            &format!("{CORE}/pods/a/status"),
            stored.clone(),
        )
        .await;
    assert_eq!(
        again["metadata"]["resourceVersion"],
        stored["metadata"]["resourceVersion"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_earlier_release_stored_is_read_as_canonical() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let metadata = json!({"name": "a", "namespace": "default", "uid": "u", "generation": 3});
    let secret = json!({"metadata": metadata, "immutable": true, "type": "Opaque", "data": {"a": "YW\nJj\n", "b": null}});
    cluster.plant("/registry/secrets/default/a", &secret);
    let path = format!("{CORE}/secrets/a");
    let read = client
        .once(&path, |secret| secret["kind"] == "Secret")
        .await;
    assert_eq!(read["data"], json!({"a": "YWJj", "b": ""}));
    let (code, updated) = client.json(Method::PUT, &path, secret).await;
    assert_eq!((code, &updated["data"]), (200, &read["data"]), "{updated}");

    let mut deployment = workload(pod("100u", "1Gi"));
    deployment["metadata"] = metadata;
    deployment["spec"]["template"]["spec"]["imagePullSecrets"] = json!([{"name": ""}]);
    cluster.plant("/registry/deployments/default/a", &deployment);
    let path = format!("{APPS}/deployments/a");
    let mut read = client
        .once(&path, |deployment| deployment["kind"] == "Deployment")
        .await;
    read["metadata"]["labels"] = json!({"new": "label"});
    let (_, updated) = client.json(Method::PUT, &path, read).await;
    assert_eq!(updated["metadata"]["generation"], 3, "{updated}");
    assert_eq!(
        updated["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"]["cpu"],
        "1m"
    );

    cluster.plant(
        "/registry/configmaps/default/damaged",
        &json!(["no object"]),
    );
    let error = client
        .once(&format!("{CORE}/configmaps/damaged"), |error| {
            error["code"] == 500
        })
        .await;
    assert!(
        error["message"]
            .as_str()
            .is_some_and(|text| text.contains("/registry/configmaps/default/damaged")),
        "{error}"
    );
    assert_eq!(
        client
            .json(Method::GET, &format!("{CORE}/configmaps"), Value::Null)
            .await
            .0,
        500
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_is_canonical_and_may_empty_a_map() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "data": {"a": "YW\nJj"}});
    let first = apply(&mut client, &format!("{CORE}/secrets/a"), &secret).await;
    assert_eq!(first["data"]["a"], "YWJj");
    assert_eq!(
        apply(&mut client, &format!("{CORE}/secrets/a"), &secret).await,
        first
    );

    let spec = json!({"type": "object", "properties": {"trays": {"type": "integer"}, "heat": {"type": "integer", "default": 180}}});
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    let definition = json!({"metadata": {"name": "ovens.a.example"},
        "spec": {"group": "a.example", "scope": "Cluster", "names": {"plural": "ovens", "kind": "Oven"}, "versions": [version]}});
    client
        .create(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            definition,
        )
        .await;
    client
        .once("/apis/a.example/v1/ovens", |list| {
            list["kind"] == "OvenList"
        })
        .await;
    let oven = |spec| json!({"apiVersion": "a.example/v1", "kind": "Oven", "metadata": {"name": "a"}, "spec": spec});
    apply(
        &mut client,
        "/apis/a.example/v1/ovens/a",
        &oven(json!({"trays": 2})),
    )
    .await;
    assert_eq!(
        apply(&mut client, "/apis/a.example/v1/ovens/a", &oven(json!({}))).await["spec"],
        json!({"heat": 180})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_create_with_a_resource_version_is_refused_after_admission() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let map = json!({"metadata": {"name": "a", "resourceVersion": "7"}});
    let table = [
        ("absent/configmaps", 404),
        ("default/configmaps", 400),
        ("default/configmaps?dryRun=All", 201),
    ];
    for (path, expected) in table {
        let (code, response) = client
            .json(
                Method::POST,
                &format!("/api/v1/namespaces/{path}"),
                map.clone(),
            )
            .await;
        assert_eq!(code, expected, "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn owners_of_what_a_write_leaves_alone_stay() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    client
        .json(
            Method::POST,
            &format!("{CORE}/serviceaccounts"),
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let made =
        json!({"metadata": {"name": "a", "labels": {"a": "1", "b": "1"}}, "spec": pod("1", "1Gi")});
    let made = client
        .create(&format!("{CORE}/pods?fieldManager=maker"), made)
        .await;
    client
        .create(
            &format!("{CORE}/pods/a/binding"),
            json!({"metadata": {"name": "a"}, "target": {"name": "n"}}),
        )
        .await;
    client
        .json(
            Method::PATCH,
            &format!("{CORE}/pods/a/status?fieldManager=agent"),
            json!({"status": {"phase": "Running"}}),
        )
        .await;
    let relabel = json!({"metadata": {"labels": {"a": "2"}}});
    let (_, last) = client
        .json(
            Method::PATCH,
            &format!("{CORE}/pods/a?fieldManager=person"),
            relabel,
        )
        .await;
    let owned = |pod: &Value, manager: &str| {
        let mut entries = pod["metadata"]["managedFields"]
            .as_array()
            .into_iter()
            .flatten();
        entries
            .find(|entry| entry["manager"] == manager)
            .map(|entry| entry["fieldsV1"].to_string())
    };
    assert_eq!(
        owned(&last, "maker"),
        owned(&made, "maker").map(|fields| fields.replace(r#""f:a":{},"#, ""))
    );
    assert_eq!(
        owned(&last, "agent").as_deref(),
        Some(r#"{"f:status":{"f:phase":{}}}"#)
    );
    assert_eq!(
        owned(&last, "person").as_deref(),
        Some(r#"{"f:metadata":{"f:labels":{"f:a":{}}}}"#)
    );
}
