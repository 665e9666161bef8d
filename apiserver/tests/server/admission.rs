//! The admission plugins that published charts count on, over the API.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Cluster, Rest};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const MERGE: &str = "application/merge-patch+json";

/// The code, the body and the warnings, without their quoting.
async fn ask(
    client: &mut Rest,
    method: Method,
    path: &str,
    body: Value,
) -> (u16, Value, Vec<String>) {
    let content_type = if method == Method::PATCH {
        MERGE
    } else {
        "application/json"
    };
    let (code, headers, body) = client
        .send(
            method,
            path,
            &[("content-type", content_type)],
            &body.to_string(),
        )
        .await;
    let text = |header: &http::HeaderValue| {
        serde_json::from_slice(&header.as_bytes()["299 - ".len()..]).expect("a quoted text")
    };
    let warnings = headers.get_all("warning").iter().map(text).collect();
    (
        code.as_u16(),
        serde_json::from_slice(&body).expect("JSON"),
        warnings,
    )
}

fn pod(name: &str, on_host: bool) -> Value {
    let spec = json!({"hostPID": on_host, "containers": [{"name": "web", "image": "nginx:1.27"}]});
    json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": spec})
}

async fn start() -> (Cluster, Rest) {
    let (cluster, mut client) = Cluster::with_admin().await;
    client
        .json(
            Method::POST,
            &format!("{NAMESPACE}/serviceaccounts"),
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    (cluster, client)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_holds_its_pods_to_a_standard() {
    const FOUND: &str = r#"PodSecurity "baseline:latest": host namespaces (hostPID=true)"#;
    let (_cluster, mut client) = start().await;
    let enforce = |level: &str| json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}});
    assert_eq!(
        ask(&mut client, Method::POST, PODS, pod("early", true))
            .await
            .0,
        201
    );
    assert_eq!(
        ask(&mut client, Method::PATCH, NAMESPACE, enforce("strict"))
            .await
            .0,
        422
    );
    let (_, _, warnings) = ask(&mut client, Method::PATCH, NAMESPACE, enforce("baseline")).await;
    assert_eq!(warnings[1..], ["early: host namespaces"]);
    client
        .once(NAMESPACE, |namespace| {
            namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"].is_string()
        })
        .await;

    let (code, rejection, _) = ask(&mut client, Method::POST, PODS, pod("late", true)).await;
    assert_eq!(
        (code, &rejection["message"]),
        (
            403,
            &json!(format!("pods \"late\" is forbidden: violates {FOUND}"))
        )
    );
    assert_eq!(
        ask(&mut client, Method::POST, PODS, pod("modest", false))
            .await
            .0,
        201
    );
    let early = format!("{PODS}/early");
    assert_eq!(
        ask(
            &mut client,
            Method::PATCH,
            &early,
            json!({"metadata": {"labels": {"a": "b"}}})
        )
        .await
        .0,
        200
    );
    let debugger =
        json!({"name": "debug", "image": "busybox", "securityContext": {"privileged": true}});
    let (path, debug) = (
        format!("{PODS}/modest/ephemeralcontainers"),
        json!({"spec": {"ephemeralContainers": [debugger]}}),
    );
    assert_eq!(ask(&mut client, Method::PATCH, &path, debug).await.0, 403);

    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": pod("web", true)});
    let deployment = json!({"metadata": {"name": "web"}, "spec": spec});
    let (code, _, warnings) = ask(
        &mut client,
        Method::POST,
        "/apis/apps/v1/namespaces/default/deployments",
        deployment,
    )
    .await;
    assert_eq!(
        (code, warnings),
        (201, vec![format!("would violate {FOUND}")])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ingress_without_a_class_gets_the_default_one() {
    let (_cluster, mut client) = start().await;
    let metadata = json!({"name": "traefik", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}});
    let class =
        json!({"metadata": metadata, "spec": {"controller": "traefik.io/ingress-controller"}});
    client
        .json(
            Method::POST,
            "/apis/networking.k8s.io/v1/ingressclasses",
            class,
        )
        .await;
    let table = [
        (json!({}), json!("traefik")),
        (json!({"kubernetes.io/ingress.class": "nginx"}), Value::Null),
    ];
    for (annotations, expected) in table {
        let spec = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});
        let ingress =
            json!({"metadata": {"generateName": "web-", "annotations": annotations}, "spec": spec});
        let (code, made) = client
            .json(
                Method::POST,
                "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
                ingress,
            )
            .await;
        assert_eq!((code, &made["spec"]["ingressClassName"]), (201, &expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_passes_admission_and_brings_the_zone_of_the_node() {
    let (_cluster, mut client) = start().await;
    let node = json!({"metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "north", "disk": "fast"}}});
    client.json(Method::POST, "/api/v1/nodes", node).await;
    client
        .once("/api/v1/nodes/n1", |node| node["kind"] == "Node")
        .await;
    client.json(Method::POST, PODS, pod("web", false)).await;
    let binding = json!({"metadata": {"name": "web"}, "target": {"kind": "Node", "name": "n1"}});
    assert_eq!(
        client
            .json(Method::POST, &format!("{PODS}/web/binding"), binding)
            .await
            .0,
        201
    );
    let (_, bound) = client
        .json(Method::GET, &format!("{PODS}/web"), Value::Null)
        .await;
    assert_eq!(
        bound["metadata"]["labels"],
        json!({"app": "web", "topology.kubernetes.io/zone": "north"})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejection_comes_with_the_warnings_so_far() {
    let (_cluster, mut client) = start().await;
    let misspelled = json!({"metadata": {"name": "web"}, "spec": {"contianers": []}});
    let (code, _, warnings) = ask(&mut client, Method::POST, PODS, misspelled).await;
    assert_eq!(
        (code, warnings),
        (422, vec![r#"unknown field "spec.contianers""#.to_owned()])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn old_ways_of_storage_and_placement_are_warned_of() {
    const ZONE: &str = "failure-domain.beta.kubernetes.io/zone";
    let (_cluster, mut client) = start().await;
    let metadata =
        json!({"name": "a", "annotations": {"volume.beta.kubernetes.io/storage-class": "slow"}});
    let terms = json!([{"matchExpressions": [{"key": ZONE, "operator": "Exists"}]}]);
    let volume = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/a"},
        "persistentVolumeReclaimPolicy": "Recycle", "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}});
    let topologies = json!([{"matchLabelExpressions": [{"key": ZONE, "values": ["a"]}]}]);
    let table = [
        (
            "/api/v1/persistentvolumes",
            json!({"metadata": metadata, "spec": volume}),
            3,
        ),
        (
            "/apis/storage.k8s.io/v1/storageclasses",
            json!({"metadata": metadata, "provisioner": "a", "allowedTopologies": topologies}),
            1,
        ),
        (
            "/apis/node.k8s.io/v1/runtimeclasses",
            json!({"metadata": metadata, "handler": "a", "scheduling": {"nodeSelector": {ZONE: "a"}}}),
            1,
        ),
    ];
    for (path, object, count) in table {
        let (code, made, warnings) = ask(&mut client, Method::POST, path, object).await;
        assert_eq!((code, warnings.len()), (201, count), "{made} {warnings:?}");
    }
}
