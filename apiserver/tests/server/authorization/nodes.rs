//! What a node's certificate is good for: the node authorizer and NodeRestriction together.

use http::Method;
use serde_json::{Value, json};

use super::support::*;
use crate::harness::{Cluster, Rest, write_identity};

const NODE: &str = "/api/v1/nodes/n1";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const STORAGE: &str = "/apis/storage.k8s.io/v1";

/// The admin, and the agent of `n1`, which has registered.
async fn start() -> (Cluster, Rest, Rest) {
    let cluster = Cluster::start().await;
    write_identity(
        cluster.directory.path(),
        "n1",
        "system:node:n1",
        "system:nodes",
    );
    let (admin, mut node) = (admin(&cluster).await, cluster.with_certificate("n1").await);
    node.create("/api/v1/nodes", named("n1")).await;
    (cluster, admin, node)
}

/// A PersistentVolume of the CSI driver `NAME`, and the claim that it is bound to.
async fn bound_volume(admin: &mut Rest, name: &str) {
    let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Gi"}));
    let spec = json!({"accessModes": modes, "capacity": size, "csi": {"driver": name, "volumeHandle": "1"},
        "claimRef": {"namespace": "default", "name": name}});
    admin
        .create(VOLUMES, json!({"metadata": {"name": name}, "spec": spec}))
        .await;
    let spec = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": name});
    admin
        .create(
            &format!("{DEFAULT}/persistentvolumeclaims"),
            json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_tokens_and_storage_only_for_what_its_pods_name() {
    let (cluster, mut admin, mut node) = start().await;
    for driver in ["inline", "claimed", "unused"] {
        let spec = json!({"tokenRequests": [{"audience": format!("{driver}.example")}]});
        admin
            .create(
                &format!("{STORAGE}/csidrivers"),
                json!({"metadata": {"name": driver}, "spec": spec}),
            )
            .await;
        bound_volume(&mut admin, driver).await;
    }
    let volumes = json!([
        {"name": "a", "projected": {"sources": [{"serviceAccountToken": {"audience": "own.example", "path": "t"}}]}},
        {"name": "b", "csi": {"driver": "inline"}},
        {"name": "c", "persistentVolumeClaim": {"claimName": "claimed"}}]);
    let web = admin
        .create(
            PODS,
            pod("web", json!({"nodeName": "n1", "volumes": volumes})),
        )
        .await;
    let quiet = admin
        .create(
            PODS,
            pod(
                "quiet",
                json!({"nodeName": "n1", "automountServiceAccountToken": false}),
            ),
        )
        .await;
    let mut token = async |pod: &Value, audiences: &[&str]| {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"]});
        let request = json!({"spec": {"audiences": audiences, "boundObjectRef": bound}});
        node.json(
            Method::POST,
            &format!("{DEFAULT}/serviceaccounts/default/token"),
            request,
        )
        .await
    };
    for audiences in [
        &[][..],
        &["own.example"],
        &["inline.example"],
        &["claimed.example"],
    ] {
        let (code, response) = token(&web, audiences).await;
        assert_eq!(code, 201, "{audiences:?}: {response}");
    }
    assert_forbidden(
        token(&web, &["unused.example"]).await,
        "audience \"unused.example\" not found in pod spec volume",
    );
    assert_forbidden(
        token(&web, &["own.example", "inline.example"]).await,
        "node may only request 0 or 1 audiences",
    );
    assert_forbidden(
        token(&quiet, &[]).await,
        "audience \"\" not found in pod spec volume",
    );
    let rule = json!({"verbs": ["request-serviceaccounts-token-audience"], "apiGroups": [""],
        "resources": ["https://registry.example/a"], "resourceNames": ["default"]});
    grant(&mut admin, "system:node:n1", json!([rule])).await;
    assert_eq!(token(&quiet, &["https://registry.example/a"]).await.0, 201);

    for name in ["n1", "n2"] {
        let spec = json!({"attacher": "a", "nodeName": name, "source": {"persistentVolumeName": "claimed"}});
        admin
            .create(
                &format!("{STORAGE}/volumeattachments"),
                json!({"metadata": {"name": name}, "spec": spec}),
            )
            .await;
    }
    catch_up(&mut admin).await;
    let table = [
        (format!("{VOLUMES}/claimed"), 200),
        (format!("{VOLUMES}/unused"), 403),
        (VOLUMES.to_owned(), 403),
        (
            format!("{VOLUMES}?labelSelector=keelson.dev/node%3Dn1"),
            200,
        ),
        (
            format!("{VOLUMES}?labelSelector=keelson.dev/node%20in%20(n1,n2)"),
            403,
        ),
        (format!("{STORAGE}/volumeattachments/n1"), 200),
        (format!("{STORAGE}/volumeattachments/not-yet"), 404),
        (format!("{STORAGE}/volumeattachments/n2"), 403),
        (format!("{STORAGE}/volumeattachments"), 403),
        (format!("{STORAGE}/csinodes/n1"), 404),
        (format!("{STORAGE}/csinodes/n2"), 403),
    ];
    for (path, expected) in table {
        let (code, response) = get(&mut node, &path).await;
        assert_eq!(code, expected, "{path}: {response}");
    }

    // A pod that is not scheduled has the empty name for its node.
    admin
        .create(&format!("{DEFAULT}/secrets"), named("s"))
        .await;
    admin
        .create(
            PODS,
            pod("pending", json!({"imagePullSecrets": [{"name": "s"}]})),
        )
        .await;
    write_identity(
        cluster.directory.path(),
        "nameless",
        "system:node:",
        "system:nodes",
    );
    let response = get(
        &mut cluster.with_certificate("nameless").await,
        &format!("{DEFAULT}/secrets/s"),
    )
    .await;
    assert_forbidden(response, "unknown node for user");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_writes_only_mirror_pods_that_name_nothing_and_the_status_of_its_own() {
    let (_cluster, mut admin, mut node) = start().await;
    let uid = get(&mut node, NODE).await.1["metadata"]["uid"].take();
    let mirror = |fields: Value| {
        let mut mirror = pod("static", fields);
        mirror["spec"]["nodeName"] = "n1".into();
        mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": ""});
        mirror["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true}]);
        mirror
    };
    let container = |field: &str, entry: Value| json!({"initContainers": [{"name": "i", "image": "a", field: [entry]}]});
    let volume = |source: &str, value: Value| json!({"volumes": [{"name": "v", source: value}]});
    let table = [
        (
            container("envFrom", json!({"secretRef": {"name": "s"}})),
            "may not reference secrets",
        ),
        (
            json!({"imagePullSecrets": [{"name": "s"}]}),
            "may not reference secrets",
        ),
        (
            volume(
                "cephfs",
                json!({"monitors": ["a"], "secretRef": {"name": "s"}}),
            ),
            "may not reference secrets",
        ),
        (
            container(
                "env",
                json!({"name": "A", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "k"}}}),
            ),
            "reference configmaps",
        ),
        (
            volume("csi", json!({"driver": "a"})),
            "reference csidrivers",
        ),
        (
            volume("persistentVolumeClaim", json!({"claimName": "a"})),
            "reference persistentvolumeclaims",
        ),
        (
            json!({"resourceClaims": [{"name": "a", "resourceClaimName": "a"}]}),
            "reference resourceclaims",
        ),
    ];
    for (fields, why) in table {
        assert_forbidden(node.json(Method::POST, PODS, mirror(fields)).await, why);
    }
    for (field, value, why) in [
        ("uid", json!("other"), "UID mismatch"),
        ("controller", json!(false), "a controller owner reference"),
        (
            "blockOwnerDeletion",
            json!(true),
            "must not set blockOwnerDeletion",
        ),
        ("name", json!("n2"), "an owner reference set to itself"),
    ] {
        let mut pod = mirror(json!({}));
        pod["metadata"]["ownerReferences"][0][field] = value;
        assert_forbidden(node.json(Method::POST, PODS, pod).await, why);
    }
    node.create(
        PODS,
        mirror(volume(
            "projected",
            json!({"sources": [{"downwardAPI": {}}]}),
        )),
    )
    .await;

    let (own, status) = (format!("{PODS}/static"), format!("{PODS}/static/status"));
    patch(&mut node, &status, json!({"status": {"phase": "Running"}})).await;
    let unmirrored = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": null}}});
    assert_refused(
        admin.json(Method::PATCH, &own, unmirrored).await,
        422,
        "may not remove or update mirror pod",
    );
    let label = json!({"metadata": {"labels": {"trusted": ""}}});
    assert_forbidden(
        node.json(Method::PATCH, &status, label.clone()).await,
        "cannot update labels through pod status",
    );
    let claims =
        json!({"status": {"resourceClaimStatuses": [{"name": "a", "resourceClaimName": "b"}]}});
    assert_forbidden(
        node.json(Method::PATCH, &status, claims).await,
        "cannot update resource claim",
    );

    // A role that gives nodes more does not lift the restriction.
    grant(
        &mut admin,
        "system:node:n1",
        json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]),
    )
    .await;
    assert_forbidden(
        node.json(Method::PATCH, &own, label).await,
        "can only create and delete mirror pods",
    );
    admin
        .create(PODS, pod("foreign", json!({"nodeName": "n2"})))
        .await;
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "foreign"}});
    assert_forbidden(
        node.json(Method::POST, &format!("{PODS}/foreign/eviction"), eviction)
            .await,
        "can only evict",
    );
    let slice = json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n2"}});
    assert_forbidden(
        node.json(
            Method::POST,
            "/apis/resource.k8s.io/v1/resourceslices",
            slice,
        )
        .await,
        "same NodeName",
    );
    let request = signing_request("kubernetes.io/kubelet-serving");
    let response = node
        .json(
            Method::POST,
            "/apis/certificates.k8s.io/v1/certificatesigningrequests",
            request,
        )
        .await;
    assert_forbidden(
        response,
        "can only create a node CSR with CN=system:node:n1",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_5187_a_node_cannot_have_itself_deleted_through_an_owner() {
    let (_cluster, _admin, mut node) = start().await;
    let owned = json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Namespace", "name": "gone", "uid": "1"}]}});
    for path in [NODE.to_owned(), format!("{NODE}/status")] {
        assert_forbidden(
            node.json(Method::PATCH, &path, owned.clone()).await,
            "is not allowed to modify ownerReferences",
        );
    }
    assert_forbidden(
        node.json(Method::DELETE, NODE, Value::Null).await,
        "cannot delete resource \"nodes\"",
    );
    patch(
        &mut node,
        NODE,
        json!({"metadata": {"labels": {"example.com/disk": "fast"}}}),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_cannot_publish_the_wireguard_key_of_another() {
    let (_cluster, mut admin, mut node) = start().await;
    let [own, foreign] = ["B", "C"].map(|letter| format!("{}A=", letter.repeat(42)));
    let publishing = |value: Value| json!({"metadata": {"annotations": {"keelson.dev/wireguard": value.to_string()}}});
    let mut younger = publishing(json!({"key": foreign}));
    younger["metadata"]["name"] = "n2".into();
    admin.create("/api/v1/nodes", younger).await;
    for path in [NODE, &format!("{NODE}/status")] {
        for announcement in [json!({"key": foreign}), json!([foreign])] {
            assert_forbidden(
                node.json(Method::PATCH, path, publishing(announcement))
                    .await,
                "key of node \"n2\"",
            );
        }
        patch(
            &mut node,
            path,
            publishing(json!({"key": own, "endpoints": ["192.0.2.1"]})),
        )
        .await;
    }
}
