//! What a patch may say of its object's type.

use http::Method;
use serde_json::{Value, json};

use crate::harness::Cluster;

/// Upstream converts a strategically merged object by its Go type, and decodes the result of other
/// patches by what it says it is.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_strategic_merge_patch_may_name_another_kind_or_version() {
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let (_cluster, mut client) = Cluster::with_admin().await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    client
        .create(
            DEPLOYMENTS,
            json!({"metadata": {"name": "web"}, "spec": spec}),
        )
        .await;

    for (subresource, part, replicas, api_version, kind) in [
        ("", "spec", 2, "apps/v1", "Deployment"),
        ("/scale", "spec", 3, "autoscaling/v1", "Scale"),
        ("/status", "status", 4, "apps/v1", "Deployment"),
    ] {
        let path = format!("{DEPLOYMENTS}/web{subresource}?fieldValidation=Strict");
        for (field, wrong) in [
            ("kind", "StatefulSet"),
            ("apiVersion", "extensions/v1beta1"),
        ] {
            let patch = json!({field: wrong, part: {"replicas": replicas}});
            assert_eq!(
                client.json(Method::PATCH, &path, patch.clone()).await.0,
                422,
                "{path}: {patch}"
            );

            let strategic = [("content-type", "application/strategic-merge-patch+json")];
            let (status, _, body) = client
                .send(Method::PATCH, &path, &strategic, &patch.to_string())
                .await;
            let patched: Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(status, 200, "{path}: {patched}");
            let seen = json!([
                patched["apiVersion"],
                patched["kind"],
                patched[part]["replicas"]
            ]);
            assert_eq!(seen, json!([api_version, kind, replicas]));
        }
    }
}
