//! Workload kinds end to end: defaults, subresources and rejections.

use crate::harness::Cluster;
use http::Method;
use serde_json::{Value, json};

fn template(labels: &Value, more: &Value) -> Value {
    let mut spec = json!({"containers": [{"name": "main", "image": "busybox:1.37"}]});
    if let (Some(spec), Some(more)) = (spec.as_object_mut(), more.as_object()) {
        spec.extend(more.clone());
    }
    json!({"metadata": {"labels": labels}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn workloads_are_completed_and_validated() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let labels = json!({"app": "db"});
    let selector = json!({"matchLabels": labels});
    let at =
        |group: &str, resource: &str| format!("/apis/{group}/v1/namespaces/default/{resource}");

    let path = at("apps", "statefulsets");
    let set = json!({"metadata": {"name": "db"}, "spec": {"serviceName": "db", "selector": selector,
        "template": template(&labels, &Value::Null)}});
    let made = client.create(&path, set).await;
    assert_eq!(made["spec"]["podManagementPolicy"], "OrderedReady");
    assert_eq!(
        made["spec"]["updateStrategy"],
        json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 1}})
    );
    assert_eq!(
        (&made["spec"]["replicas"], &made["metadata"]["generation"]),
        (&json!(1), &json!(1))
    );
    let (code, scaled) = client
        .json(
            Method::PATCH,
            &format!("{path}/db/scale"),
            json!({"spec": {"replicas": 3}}),
        )
        .await;
    assert_eq!(
        (code, &scaled["spec"]["replicas"]),
        (200, &json!(3)),
        "{scaled}"
    );
    let (code, refused) = client
        .json(
            Method::PATCH,
            &format!("{path}/db"),
            json!({"spec": {"serviceName": "x"}}),
        )
        .await;
    assert_eq!(code, 422);
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(
        message.contains("spec: Forbidden: updates to statefulset spec for fields other than"),
        "{message}"
    );
    let (code, status) = client
        .json(
            Method::PATCH,
            &format!("{path}/db/status"),
            json!({"status": {"replicas": 2}}),
        )
        .await;
    assert_eq!(
        (code, &status["status"]["replicas"]),
        (200, &json!(2)),
        "{status}"
    );
    assert_eq!(
        status["metadata"]["generation"], 2,
        "a status is no new generation"
    );

    let daemons = json!({"metadata": {"name": "log"}, "spec": {"selector": selector,
        "template": template(&labels, &Value::Null)}});
    let made = client.create(&at("apps", "daemonsets"), daemons).await;
    assert_eq!(
        made["spec"]["updateStrategy"]["rollingUpdate"],
        json!({"maxSurge": 0, "maxUnavailable": 1})
    );

    let path = at("batch", "jobs");
    let job = |name: &str, policy: &str| {
        let template = template(&json!({}), &json!({"restartPolicy": policy}));
        json!({"metadata": {"name": name}, "spec": {"template": template}})
    };
    let made = client.create(&path, job("once", "Never")).await;
    let uid = &made["metadata"]["uid"];
    assert_eq!(
        made["spec"]["selector"],
        json!({"matchLabels": {"batch.kubernetes.io/controller-uid": uid}})
    );
    assert_eq!(
        made["spec"]["template"]["metadata"]["labels"]["job-name"],
        "once"
    );
    assert_eq!(
        (
            &made["spec"]["backoffLimit"],
            &made["spec"]["completionMode"]
        ),
        (&json!(6), &json!("NonIndexed"))
    );
    let (code, refused) = client
        .json(Method::POST, &path, job("always", "Always"))
        .await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(
        code == 422 && message.contains("spec.template.spec.restartPolicy"),
        "{code} {message}"
    );

    let cron = |schedule: &str| {
        json!({"metadata": {"name": "nightly"}, "spec": {"schedule": schedule,
            "jobTemplate": {"spec": job("", "OnFailure")["spec"]}}})
    };
    let (code, refused) = client
        .json(Method::POST, &at("batch", "cronjobs"), cron("61 * * * *"))
        .await;
    assert_eq!(code, 422, "{refused}");
    let made = client
        .create(&at("batch", "cronjobs"), cron("@daily"))
        .await;
    assert_eq!(
        (&made["spec"]["concurrencyPolicy"], &made["spec"]["suspend"]),
        (&json!("Allow"), &json!(false))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_has_the_priority_of_its_class() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let class = |name: &str| json!({"metadata": {"name": name}, "value": 7, "globalDefault": true});
    let (code, made) = client.json(Method::POST, classes, class("gold")).await;
    assert_eq!(
        (code, &made["preemptionPolicy"]),
        (201, &json!("PreemptLowerPriority")),
        "{made}"
    );
    let (code, refused) = client.json(Method::POST, classes, class("silver")).await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "priorityclasses.scheduling.k8s.io \"silver\" is forbidden: PriorityClass gold is already marked as default. Only one default can exist"
    );
    client
        .json(
            Method::POST,
            "/api/v1/namespaces/default/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let pod =
        json!({"metadata": {"name": "web"}, "spec": template(&json!({}), &Value::Null)["spec"]});
    let pod = client.create("/api/v1/namespaces/default/pods", pod).await;
    assert_eq!(
        (&pod["spec"]["priority"], &pod["spec"]["priorityClassName"]),
        (&json!(7), &json!("gold"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_stored_under_laxer_rules_can_still_be_changed() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let sets = "/apis/apps/v1/namespaces/default/statefulsets";
    let labels = json!({"app": "db"});
    let set = json!({"metadata": {"name": "db", "finalizers": ["example.com/hold"]},
        "spec": {"selector": {"matchLabels": labels}, "template": template(&labels, &Value::Null)}});
    let (code, mut stored) = client
        .json(Method::POST, &format!("{sets}?dryRun=All"), set)
        .await;
    assert_eq!(code, 201, "{stored}");
    stored["spec"]["template"]["spec"]["containers"][0]["image"] = json!("");
    cluster.plant("/registry/statefulsets/default/db", &stored);
    let path = format!("{sets}/db");
    client.once(&path, |set| set["kind"] == "StatefulSet").await;

    let table = [
        ("/scale", json!({"spec": {"replicas": 0}}), 200),
        ("", json!({"metadata": {"finalizers": null}}), 200),
        ("", json!({"spec": {"minReadySeconds": -1}}), 422),
    ];
    for (part, patch, expected) in table {
        let (code, response) = client
            .json(Method::PATCH, &format!("{path}{part}"), patch)
            .await;
        assert_eq!(code, expected, "{response}");
    }
}
