//! Server-side apply over HTTP: who owns what, and what an apply may change.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Cluster, Rest};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

fn deployment(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
}

async fn apply(client: &mut Rest, manager: &str, force: bool, config: &Value) -> (u16, Value) {
    apply_at(
        client,
        &format!("{DEPLOYMENTS}/web"),
        manager,
        force,
        config,
    )
    .await
}

pub async fn apply_at(
    client: &mut Rest,
    path: &str,
    manager: &str,
    force: bool,
    config: &Value,
) -> (u16, Value) {
    let path = format!("{path}?fieldManager={manager}&force={force}");
    let headers = [("content-type", "application/apply-patch+yaml")];
    let (status, _, bytes) = client
        .send(Method::PATCH, &path, &headers, &config.to_string())
        .await;
    (
        status.as_u16(),
        serde_json::from_slice(&bytes).unwrap_or(Value::Null),
    )
}

pub fn managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let text = |entry: &Value, field: &str| entry[field].as_str().unwrap_or_default().to_owned();
    entries
        .iter()
        .map(|entry| format!("{} {}", text(entry, "manager"), text(entry, "operation")))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_makes_changes_and_prunes_what_is_its_own() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let spec = |replicas: u8, extra: Value| {
        let container = json!({"name": "web", "image": "nginx:1", "env": extra});
        let template =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}});
        deployment(
            json!({"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template}),
        )
    };
    let first = spec(1, json!([{"name": "A", "value": "1"}]));
    let (code, made) = apply(&mut client, "me", false, &first).await;
    assert_eq!(
        (code, managers(&made)),
        (201, vec!["me Apply".to_owned()]),
        "{made}"
    );

    let (code, same) = apply(&mut client, "me", false, &first).await;
    assert_eq!((code, &same), (200, &made), "no change is no write");

    // Somebody scales it by an update.
    let path = format!("{DEPLOYMENTS}/web?fieldManager=scaler");
    let (code, scaled) = client
        .json(Method::PATCH, &path, json!({"spec": {"replicas": 3}}))
        .await;
    assert_eq!(
        (code, managers(&scaled)),
        (200, vec!["me Apply".to_owned(), "scaler Update".to_owned()])
    );

    let (code, refused) = apply(&mut client, "me", false, &first).await;
    assert_eq!((code, refused["reason"].as_str()), (409, Some("Conflict")));
    let message =
        r#"Apply failed with 1 conflict: conflict with "scaler" using apps/v1: .spec.replicas"#;
    assert_eq!(refused["message"], message);
    assert_eq!(refused["details"]["causes"][0]["field"], ".spec.replicas");

    let (code, forced) = apply(&mut client, "me", true, &spec(2, Value::Null)).await;
    assert_eq!(
        (code, &forced["spec"]["replicas"]),
        (200, &json!(2)),
        "{forced}"
    );
    assert_eq!(managers(&forced), ["me Apply"]);
    assert_eq!(
        forced["spec"]["template"]["spec"]["containers"][0].get("env"),
        None,
        "what is not applied any more goes"
    );

    let without =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}});
    let table = [
        (
            "",
            &without,
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch",
        ),
        (
            "me",
            &json!({"apiVersion": "v1", "kind": "Deployment"}),
            400,
            "Incorrect version specified in apply patch.",
        ),
        (
            "me",
            &deployment(json!({"wrong": 1})),
            500,
            "failed to create typed patch object (default/web; apps/v1, Kind=Deployment): ",
        ),
    ];
    for (manager, config, expected, message) in table {
        let (code, refused) = apply(&mut client, manager, false, config).await;
        assert_eq!(code, expected, "{refused}");
        assert!(
            refused["message"]
                .as_str()
                .is_some_and(|text| text.starts_with(message)),
            "{refused}"
        );
    }
}
