//! What admission adds to audit events.

use keelson_wait::eventually;
use serde_json::{Value, json};

use crate::authorization::support::*;
use crate::harness::Cluster;

/// The annotations of the event for creating this pod.
async fn annotations(cluster: &Cluster, pod: &str) -> Value {
    eventually(&format!("an event for {pod}"), async || {
        let log =
            std::fs::read_to_string(cluster.directory.path().join("audit.log")).unwrap_or_default();
        let mut events = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events
            .rfind(|event| event["objectRef"]["name"] == pod)
            .map(|mut event| event["annotations"].take())
            .ok_or(log)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_webhooks_and_policies_annotate_the_audit_event() {
    let mut cluster = Cluster::start().await;
    let images = Webhook::start(
        &cluster,
        |_| json!({"allowed": true, "auditAnnotations": {"scanned": "yes"}}),
    )
    .await;
    let security = json!({"apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
        "defaults": {"audit": "baseline"}, "exemptions": {"runtimeClasses": ["sandbox"]}});
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [
        {"name": "PodSecurity", "configuration": security},
        {"name": "ImagePolicyWebhook", "configuration": {"imagePolicy": {"kubeConfigFile": images.kubeconfig}}}]});
    let directory = cluster.directory.path();
    cluster.flags = vec![
        "--enable-admission-plugins=ImagePolicyWebhook".to_owned(),
        format!(
            "--admission-control-config-file={}",
            write(directory, "admission.json", &file.to_string())
        ),
        format!("--audit-log-path={}", directory.join("audit.log").display()),
    ];
    cluster.restart().await;
    let mut admin = admin(&cluster).await;
    let respond = |_: &Value| json!({"allowed": true, "auditAnnotations": {"seen": "once"}});
    admission_webhook(&cluster, &mut admin, ("mutating", "pods"), respond).await;
    let policy = json!({"validations": [{"expression": "request.namespace != 'default'", "message": "use your own"}],
        "auditAnnotations": [{"key": "where", "valueExpression": "request.namespace"}]});
    admission_policy(&mut admin, "pods", policy, "Audit").await;

    admin
        .create(PODS, pod("web", json!({"hostPID": true})))
        .await;
    let found = annotations(&cluster, "web").await;
    let failure = json!([{"message": "use your own", "policy": "a", "binding": "a", "expressionIndex": 0, "validationActions": ["Audit"]}]);
    let table = [
        (
            "pod-security.kubernetes.io/enforce-policy",
            "privileged:latest",
        ),
        (
            "pod-security.kubernetes.io/audit-violations",
            r#"would violate PodSecurity "baseline:latest": host namespaces (hostPID=true)"#,
        ),
        ("imagepolicywebhook.image-policy.k8s.io/scanned", "yes"),
        ("test.example.com/seen", "once"),
        (
            "mutation.webhook.admission.k8s.io/round_0_index_0",
            r#"{"configuration":"test","webhook":"test.example.com","mutated":false}"#,
        ),
        ("a/where", "default"),
        (
            "validation.policy.admission.k8s.io/validation_failure",
            &failure.to_string(),
        ),
    ];
    for (key, value) in table {
        assert_eq!(found[key], value, "{found}");
    }

    let class = json!({"metadata": {"name": "sandbox"}, "handler": "a"});
    admin
        .create("/apis/node.k8s.io/v1/runtimeclasses", class)
        .await;
    admin
        .create(
            PODS,
            pod("sandboxed", json!({"runtimeClassName": "sandbox"})),
        )
        .await;
    assert_eq!(
        annotations(&cluster, "sandboxed").await["pod-security.kubernetes.io/exempt"],
        "runtimeClass"
    );
}
