//! Kinds that are served under two names or versions: one object, seen both ways.

use http::Method;
use serde_json::{Value, json};

use crate::apply::{apply_at, managers};
use crate::harness::{ADMIN, Cluster, Events};

#[tokio::test(flavor = "multi_thread")]
async fn an_autoscaler_has_two_versions() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let of = |version: &str| {
        format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers")
    };
    let (old, new) = (of("v1"), of("v2"));
    let watch = cluster
        .rest(ADMIN)
        .await
        .open(Method::GET, &format!("{old}?watch=true"), &[], "")
        .await;
    let mut events = Events::new(watch.into_body());

    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let scaler = json!({"metadata": {"name": "web"}, "spec": {"scaleTargetRef": target, "maxReplicas": 5,
        "targetCPUUtilizationPercentage": 70}});
    let (code, made) = client.json(Method::POST, &old, scaler).await;
    assert_eq!(
        (code, &made["apiVersion"], &made["kind"]),
        (
            201,
            &json!("autoscaling/v1"),
            &json!("HorizontalPodAutoscaler")
        ),
        "{made}"
    );
    assert_eq!(
        (
            &made["spec"]["minReplicas"],
            &made["spec"]["targetCPUUtilizationPercentage"]
        ),
        (&json!(1), &json!(70))
    );
    let (_, seen) = client
        .json(Method::GET, &format!("{new}/web"), Value::Null)
        .await;
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 70}}});
    assert_eq!(
        (&seen["apiVersion"], &seen["spec"]["metrics"]),
        (&json!("autoscaling/v2"), &json!([cpu])),
        "{seen}"
    );

    // What the old version has no field for survives a change by it.
    let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"}}});
    let metrics = json!({"spec": {"metrics": [cpu, memory]}});
    let (code, changed) = client
        .json(Method::PATCH, &format!("{new}/web"), metrics)
        .await;
    assert_eq!(code, 200, "{changed}");
    let (code, changed) = client
        .json(
            Method::PATCH,
            &format!("{old}/web"),
            json!({"spec": {"maxReplicas": 9}}),
        )
        .await;
    assert_eq!(
        (code, &changed["spec"]["maxReplicas"]),
        (200, &json!(9)),
        "{changed}"
    );
    let (_, seen) = client
        .json(Method::GET, &format!("{new}/web"), Value::Null)
        .await;
    assert_eq!(
        (&seen["spec"]["maxReplicas"], &seen["spec"]["metrics"]),
        (&json!(9), &json!([memory, cpu])),
        "{seen}"
    );
    assert!(seen["metadata"]["annotations"].is_null(), "{seen}");

    let event = events.next().await.expect("an event");
    let object = &event["object"];
    assert_eq!(
        (&event["type"], &object["apiVersion"]),
        (&json!("ADDED"), &json!("autoscaling/v1")),
        "{event}"
    );
    assert_eq!(object["spec"]["targetCPUUtilizationPercentage"], 70);

    let (_, list) = client.json(Method::GET, &old, Value::Null).await;
    assert_eq!(
        (&list["apiVersion"], list["items"].as_array().map(Vec::len)),
        (&json!("autoscaling/v1"), Some(1)),
        "{list}"
    );
    let (code, refused) = client
        .json(
            Method::PATCH,
            &format!("{old}/web"),
            json!({"spec": {"maxReplicas": 0}}),
        )
        .await;
    assert_eq!(code, 422, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_has_two_groups() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let core = "/api/v1/namespaces/default/events";
    let group = "/apis/events.k8s.io/v1/namespaces/default/events";
    let event = json!({
        "metadata": {"name": "e"}, "eventTime": "2026-01-02T03:04:05.000006Z", "action": "Do", "reason": "Test",
        "note": "a note", "type": "Normal", "reportingController": "test", "reportingInstance": "test-1",
        "regarding": {"kind": "Pod", "name": "p", "namespace": "default"},
    });
    let (code, made) = client.json(Method::POST, group, event).await;
    assert_eq!(
        (code, &made["apiVersion"], &made["note"]),
        (201, &json!("events.k8s.io/v1"), &json!("a note")),
        "{made}"
    );
    let (_, seen) = client
        .json(Method::GET, &format!("{core}/e"), Value::Null)
        .await;
    assert_eq!(
        (&seen["apiVersion"], &seen["message"]),
        (&json!("v1"), &json!("a note")),
        "{seen}"
    );
    assert_eq!(seen["involvedObject"]["name"], "p");
    let (code, changed) = client
        .json(
            Method::PATCH,
            &format!("{group}/e"),
            json!({"series": {"count": 2, "lastObservedTime": "2026-01-02T03:04:06.000000Z"}}),
        )
        .await;
    assert_eq!(
        (code, &changed["series"]["count"]),
        (200, &json!(2)),
        "{changed}"
    );

    let old = json!({"metadata": {"name": "old"}, "reason": "Old", "message": "said", "type": "Normal", "count": 3,
        "source": {"component": "kubelet"}, "involvedObject": {"kind": "Pod", "name": "q", "namespace": "default"}});
    client.create(core, old).await;
    let (_, seen) = client
        .json(Method::GET, &format!("{group}/old"), Value::Null)
        .await;
    assert_eq!(
        (
            &seen["note"],
            &seen["deprecatedCount"],
            &seen["deprecatedSource"]["component"]
        ),
        (&json!("said"), &json!(3), &json!("kubelet")),
        "{seen}"
    );
    let (_, list) = client
        .json(
            Method::GET,
            &format!("{group}?fieldSelector=reason=Old"),
            Value::Null,
        )
        .await;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1), "{list}");
    client.json(Method::DELETE, group, Value::Null).await;
    let (_, left) = client.json(Method::GET, core, Value::Null).await;
    assert_eq!(left["items"].as_array().map(Vec::len), Some(0), "{left}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_is_owned_under_both_of_its_names() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let mut apply = async |version: &str, manager: &str, force: bool, mut spec: Value| {
        let path =
            format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/web");
        spec["scaleTargetRef"] =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        spec["maxReplicas"] = 5.into();
        let config = json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "web"}, "spec": spec});
        apply_at(&mut client, &path, manager, force, &config)
            .await
            .1
    };
    const OLD: &str = "targetCPUUtilizationPercentage";
    let metrics = |percent: u8| {
        json!({"metrics": [{"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": percent}}}]})
    };

    let made = apply("v1", "old", false, json!({OLD: 70})).await;
    assert_eq!(
        made["metadata"]["managedFields"][0]["apiVersion"], "autoscaling/v1",
        "{made}"
    );
    let refused = apply("v2", "new", false, metrics(50)).await;
    assert_eq!(
        refused["message"],
        format!("Apply failed with 1 conflict: conflict with \"old\": .spec.{OLD}")
    );
    assert_eq!(
        managers(&apply("v2", "new", false, metrics(70)).await).len(),
        2
    );
    assert_eq!(
        apply("v1", "old", false, json!({})).await["spec"][OLD],
        70,
        "the other still wants it"
    );
    assert_eq!(
        apply("v1", "old", true, json!({OLD: 60})).await["spec"][OLD],
        60
    );
    assert_eq!(
        apply("v2", "old", false, json!({})).await["spec"]["metrics"],
        metrics(60)["metrics"],
        "as upstream"
    );
}
