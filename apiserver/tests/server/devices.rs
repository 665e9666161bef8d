//! DeviceTaintRules, and quotas on the extended resources of DeviceClasses.

use http::Method;
use serde_json::{Value, json};

use crate::harness::Cluster;
use crate::policies::{until_used, with_account};

const GROUP: &str = "/apis/resource.k8s.io/v1";
const NAMESPACE: &str = "/api/v1/namespaces/default";

fn named(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_taint_is_validated_and_as_old_as_its_effect() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let (long_ago, rule) = (
        "2020-01-01T00:00:00Z",
        format!("{GROUP}/devicetaintrules/a"),
    );
    let taint = json!({"key": "hot", "effect": "None", "timeAdded": long_ago});
    client
        .create(
            &format!("{GROUP}/devicetaintrules"),
            named("a", json!({"taint": taint})),
        )
        .await;
    for (change, is_kept) in [
        (json!({"value": "very"}), true),
        (json!({"effect": "NoExecute"}), false),
    ] {
        let (_, changed) = client
            .json(Method::PATCH, &rule, json!({"spec": {"taint": change}}))
            .await;
        assert_eq!(
            changed["spec"]["taint"]["timeAdded"]
                .as_str()
                .map(|time| time == long_ago),
            Some(is_kept)
        );
    }
    for (subresource, change, field) in [
        (
            "",
            json!({"spec": {"taint": {"effect": "PreferNoSchedule"}}}),
            "spec.taint.effect",
        ),
        (
            "",
            json!({"spec": {"taint": {"key": "a b"}}}),
            "spec.taint.key",
        ),
        (
            "",
            json!({"spec": {"deviceSelector": {"device": "A"}}}),
            "spec.deviceSelector.device",
        ),
        (
            "/status",
            json!({"status": {"conditions": [{"type": "A", "status": "Yes"}]}}),
            "status.conditions[0].status",
        ),
    ] {
        let (_, rejection) = client
            .json(Method::PATCH, &format!("{rule}{subresource}"), change)
            .await;
        assert_eq!(
            rejection["details"]["causes"][0]["field"], field,
            "{rejection}"
        );
    }

    for name in ["one", "two"] {
        let devices = json!([{"name": "a", "taints": [{"key": "hot", "effect": "NoExecute"}]}]);
        let spec = json!({"driver": "a", "pool": {"name": name, "resourceSliceCount": 1}, "allNodes": true, "devices": devices});
        client
            .create(&format!("{GROUP}/resourceslices"), named(name, spec))
            .await;
    }
    let path = format!("{GROUP}/resourceslices?fieldSelector=spec.pool.name=two");
    let (_, listed) = client.json(Method::GET, &path, Value::Null).await;
    assert_eq!(listed["items"][0]["metadata"]["name"], "two");
    assert!(
        listed["items"][0]["spec"]["devices"][0]["taints"][0]["timeAdded"].is_string(),
        "{listed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_counts_a_device_once_however_it_is_requested() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    with_account(&mut client).await;
    for (resource, expected) in [("cpu", 422), ("a.io/gpu", 201)] {
        let class = named("gpus", json!({"extendedResourceName": resource}));
        assert_eq!(
            client
                .json(Method::POST, &format!("{GROUP}/deviceclasses"), class)
                .await
                .0,
            expected
        );
    }
    let both = |explicit: &str, implicit: &str| json!({"requests.a.io/gpu": explicit, "requests.deviceclass.resource.kubernetes.io/gpus": implicit});
    client
        .create(
            &format!("{NAMESPACE}/resourcequotas"),
            named("gpus", json!({"hard": both("2", "9")})),
        )
        .await;
    until_used(&mut client, "gpus", both("0", "0")).await;
    let container = json!({"name": "a", "image": "a", "resources": {"limits": {"a.io/gpu": "1"}}});
    let pod = named("a", json!({"nodeName": "n", "containers": [container]}));
    let (_, pod) = client
        .json(Method::POST, &format!("{NAMESPACE}/pods"), pod)
        .await;
    until_used(&mut client, "gpus", both("1", "0")).await;

    // The pod has paid for only the first of the claims that name it.
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": pod["metadata"]["uid"], "controller": true});
    let claims = format!("{GROUP}/namespaces/default/resourceclaims");
    for (name, expected, used) in [("a", 201, "1"), ("b", 201, "2"), ("c", 403, "2")] {
        let mut claim = named(
            name,
            json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpus"}}]}}),
        );
        claim["metadata"]["ownerReferences"] = json!([owner]);
        claim["metadata"]["annotations"] =
            json!({"resource.kubernetes.io/extended-resource-claim": "true"});
        assert_eq!(
            client.json(Method::POST, &claims, claim).await.0,
            expected,
            "{name}"
        );
        until_used(&mut client, "gpus", both(used, used)).await;
    }

    // A client that does not know the field cannot take the claim from a bound pod.
    let mapping = json!({"containerName": "a", "resourceName": "a.io/gpu", "requestName": "r"});
    for status in [
        json!({"resourceClaimName": "a", "requestMappings": [mapping]}),
        Value::Null,
    ] {
        let patch = json!({"status": {"extendedResourceClaimStatus": status}});
        let (_, pod) = client
            .json(Method::PATCH, &format!("{NAMESPACE}/pods/a/status"), patch)
            .await;
        assert_eq!(
            pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"],
            "a"
        );
    }
}
