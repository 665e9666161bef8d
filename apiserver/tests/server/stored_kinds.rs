//! Kinds that nothing acts on are still defaulted and validated.

use http::Method;
use serde_json::json;

use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn flow_control_and_devices_are_defaulted_and_validated() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let claim =
        json!({"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpus"}}]}});
    let selecting = |expression: &str| json!({"selectors": [{"cel": {"expression": expression}}]});
    // A good spec, a number that the server adds, a change of the spec, and the field for which
    // that is refused.
    let table = [
        (
            "flowcontrol.apiserver.k8s.io/v1/flowschemas",
            json!({"priorityLevelConfiguration": {"name": "low"}}),
            ("/spec/matchingPrecedence", 1000),
            json!({"rules": [{}]}),
            "spec.rules[0].subjects",
        ),
        (
            "flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations",
            json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {}}}}),
            ("/spec/limited/limitResponse/queuing/queues", 64),
            json!({"limited": {"lendablePercent": 101}}),
            "spec.limited.lendablePercent",
        ),
        (
            "resource.k8s.io/v1/deviceclasses",
            selecting("device.driver == 'a'"),
            ("/metadata/generation", 1),
            selecting("1"),
            "spec.selectors[0].cel.expression",
        ),
        (
            "resource.k8s.io/v1/namespaces/default/resourceclaimtemplates",
            json!({"spec": claim}),
            ("/spec/spec/devices/requests/0/exactly/count", 1),
            json!({"spec": null}),
            "spec",
        ),
        (
            "resource.k8s.io/v1/namespaces/default/resourceclaims",
            claim,
            ("/spec/devices/requests/0/exactly/count", 1),
            json!({"devices": null}),
            "spec",
        ),
        (
            "resource.k8s.io/v1/resourceslices",
            json!({"driver": "a", "pool": {"name": "p", "resourceSliceCount": 1}, "allNodes": true}),
            ("/metadata/generation", 1),
            json!({"driver": "b"}),
            "spec.driver",
        ),
    ];
    for (path, spec, (pointer, number), change, field) in table {
        let (_, made) = client
            .json(
                Method::POST,
                &format!("/apis/{path}"),
                json!({"metadata": {"name": "a"}, "spec": spec}),
            )
            .await;
        assert_eq!(made.pointer(pointer), Some(&json!(number)), "{made}");
        let (_, rejection) = client
            .json(
                Method::PATCH,
                &format!("/apis/{path}/a"),
                json!({"spec": change}),
            )
            .await;
        assert_eq!(
            rejection["details"]["causes"][0]["field"], field,
            "{rejection}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_field_is_not_stored_and_not_stripped() {
    const NODES: &str = "/api/v1/nodes";
    let (cluster, mut client) = Cluster::with_admin().await;
    let spec = json!({"podPreemptionPolicy": {"disableResizePreemption": ["a"]}});
    let node = |name| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "uid": name}, "spec": spec});
    let created = client
        .create(&format!("{NODES}?fieldValidation=Strict"), node("new"))
        .await;
    let (_, patched) = client
        .json(
            Method::PATCH,
            &format!("{NODES}/new"),
            json!({"spec": spec}),
        )
        .await;
    assert_eq!(
        (created["spec"].get("podPreemptionPolicy"), &patched["spec"]),
        (None, &created["spec"])
    );
    assert_eq!(
        patched["metadata"]["uid"], created["metadata"]["uid"],
        "{patched}"
    );

    // A later release has stored this one.
    cluster.plant("/registry/minions/later", &node("later"));
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    let (code, labelled) = client
        .json(Method::PATCH, &format!("{NODES}/later"), label)
        .await;
    assert_eq!((code, &labelled["spec"]), (200, &spec), "{labelled}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_without_a_namespace_is_updated_and_not_created() {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/gone/leases";
    let (cluster, mut client) = Cluster::with_admin().await;
    let lease = |name| json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name, "namespace": "gone"}});
    cluster.plant("/registry/leases/gone/left", &lease("left"));
    let (code, updated) = client
        .json(
            Method::PATCH,
            &format!("{LEASES}/left"),
            json!({"spec": {"holderIdentity": "a"}}),
        )
        .await;
    assert_eq!(code, 200, "{updated}");
    assert_eq!(
        client
            .json(Method::PUT, &format!("{LEASES}/new"), lease("new"))
            .await
            .0,
        404
    );
}
