//! Ways past admission that were found in Kubernetes.

use std::sync::{Arc, Mutex};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::Method;
use serde_json::{Value, json};

use crate::authorization::support::*;
use crate::harness::{Cluster, Rest};

const DEBUG: &str = "/api/v1/namespaces/default/pods/web/ephemeralcontainers";

fn ephemeral(container: Value) -> Value {
    json!({"spec": {"ephemeralContainers": [container]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2021_25735_a_webhook_sees_the_node_as_it_was() {
    let cluster = Cluster::start().await;
    let mut admin = admin(&cluster).await;
    let node = json!({"metadata": {"name": "n1", "labels": {"locked": "yes"}}, "spec": {"unschedulable": true}});
    let stored = admin.create("/api/v1/nodes", node).await;
    let seen = Arc::<Mutex<Vec<Value>>>::default();
    let log = seen.clone();
    admission_webhook(&cluster, &mut admin, ("validating", "nodes"), move |request| {
        log.lock().expect("a log").push(request["oldObject"].clone());
        json!({"allowed": request["oldObject"]["metadata"]["labels"]["locked"] != "yes", "status": {"code": 403}})
    })
    .await;
    let unlock = json!({"metadata": {"labels": {"locked": "no"}}, "spec": {"unschedulable": false}, "status": {"phase": "Running"}});
    for path in ["/api/v1/nodes/n1", "/api/v1/nodes/n1/status"] {
        assert_forbidden(
            admin.json(Method::PATCH, path, unlock.clone()).await,
            "denied the request",
        );
    }
    let seen = seen.lock().expect("a log");
    assert!(
        seen.len() >= 2 && seen.iter().all(|old| *old == stored),
        "{seen:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_2727_the_image_policy_sees_ephemeral_containers() {
    let mut cluster = Cluster::start().await;
    let webhook = Webhook::start(&cluster, |spec| match spec["containers"].to_string() {
        images if images.contains("outage") => Value::Null,
        images => {
            json!({"allowed": !images.contains("evil"), "reason": "image currently blacklisted"})
        }
    })
    .await;
    // As upstream's page "Admission Control" writes it.
    let settings = "imagePolicy:
  kubeConfigFile: webhook.kubeconfig
  # time in s to cache approval
  allowTTL: 50
  denyTTL: 50
  retryBackoff: 500
  defaultAllow: false";
    let directory = cluster.directory.path().to_owned();
    write(&directory, "imagepolicyconfig.yaml", settings);
    let whole = "apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: ImagePolicyWebhook
    path: imagepolicyconfig.yaml";
    let file = format!(
        "--admission-control-config-file={}",
        write(&directory, "admission.yaml", whole)
    );
    cluster.flags = vec![
        "--enable-admission-plugins=ImagePolicyWebhook".to_owned(),
        file,
    ];
    cluster.restart().await;
    let mut admin = admin(&cluster).await;

    let mut web = pod("web", json!({}));
    web["metadata"]["annotations"] =
        json!({"mycluster.image-policy.k8s.io/ticket-1234": "break-glass", "other": "x"});
    admin.create(PODS, web).await;
    patch(
        &mut admin,
        &format!("{PODS}/web"),
        json!({"metadata": {"labels": {"a": "b"}}}),
    )
    .await;
    let reviews = webhook.reviews();
    let annotations = json!({"mycluster.image-policy.k8s.io/ticket-1234": "break-glass"});
    let spec = json!({"containers": [{"image": "web:1"}], "annotations": annotations, "namespace": "default"});
    assert_eq!(
        (reviews.len(), &reviews[0]["kind"], &reviews[0]["spec"]),
        (1, &json!("ImageReview"), &spec)
    );

    const DENIED: &str =
        "image policy webhook backend denied one or more images: image currently blacklisted";
    let evil = json!({"name": "e", "image": "evil"});
    assert_forbidden(
        admin
            .json(Method::PATCH, DEBUG, ephemeral(evil.clone()))
            .await,
        DENIED,
    );
    for fields in [
        json!({"initContainers": [evil]}),
        json!({"volumes": [{"name": "v", "image": {"reference": "evil"}}]}),
    ] {
        assert_forbidden(
            admin.json(Method::POST, PODS, pod("other", fields)).await,
            DENIED,
        );
    }
    patch(
        &mut admin,
        DEBUG,
        ephemeral(json!({"name": "e", "image": "busybox"})),
    )
    .await;

    let during_outage = pod(
        "other",
        json!({"containers": [{"name": "c", "image": "outage"}]}),
    );
    assert_eq!(
        admin
            .json(Method::POST, PODS, during_outage.clone())
            .await
            .0,
        403
    );
    // The plugin's settings may also be the whole file.
    write(
        &directory,
        "admission.yaml",
        &settings.replace("false", "true"),
    );
    cluster.restart().await;
    cluster.rest("").await.create(PODS, during_outage).await;
}

/// The pod `web` runs as an account that lists the Secret `listed` and enforces its list.
async fn enforcing() -> (Cluster, Rest) {
    let cluster = Cluster::start().await;
    let mut admin = admin(&cluster).await;
    let annotations = json!({"kubernetes.io/enforce-mountable-secrets": "true"});
    let enforce =
        json!({"metadata": {"annotations": annotations}, "secrets": [{"name": "listed"}]});
    patch(
        &mut admin,
        &format!("{DEFAULT}/serviceaccounts/default"),
        enforce,
    )
    .await;
    admin
        .create(
            PODS,
            pod(
                "web",
                json!({"volumes": [{"name": "v", "secret": {"secretName": "listed"}}]}),
            ),
        )
        .await;
    (cluster, admin)
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_2728_ephemeral_containers_use_only_mountable_secrets() {
    let (_cluster, mut admin) = enforcing().await;
    let using = |secret: &str| {
        let variable =
            json!({"name": "A", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}});
        ephemeral(json!({"name": "e", "image": "busybox", "env": [variable]}))
    };
    let why = "ephemeral container e with envVar A referencing secret.secretName=\"other\" is not allowed because service \
               account default does not reference that secret";
    assert_forbidden(admin.json(Method::PATCH, DEBUG, using("other")).await, why);
    patch(&mut admin, DEBUG, using("listed")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2024_3177_env_from_and_every_other_reference_uses_only_mountable_secrets() {
    let (cluster, mut admin) = enforcing().await;
    let container =
        json!({"name": "e", "image": "busybox", "envFrom": [{"secretRef": {"name": "other"}}]});
    assert_forbidden(
        admin
            .json(Method::PATCH, DEBUG, ephemeral(container.clone()))
            .await,
        "ephemeral container e with envFrom",
    );
    let volume = |source: &str, value: Value| json!({"volumes": [{"name": "v", source: value}]});
    let table = [
        (
            json!({"containers": [container]}),
            "forbidden: container e with envFrom referencing secret.secretName=\"other\"",
        ),
        (
            json!({"initContainers": [container]}),
            "init container e with envFrom",
        ),
        (
            json!({"imagePullSecrets": [{"name": "listed"}]}),
            "imagePullSecrets[0].name=\"listed\" is not allowed",
        ),
        (
            volume("secret", json!({"secretName": "other"})),
            "volume with secret.secretName=\"other\"",
        ),
        (
            volume(
                "projected",
                json!({"sources": [{"secret": {"name": "other"}}]}),
            ),
            "volume with secret",
        ),
        (
            volume(
                "csi",
                json!({"driver": "a", "nodePublishSecretRef": {"name": "other"}}),
            ),
            "volume with secret",
        ),
    ];
    for (fields, why) in table {
        assert_forbidden(
            admin.json(Method::POST, PODS, pod("other", fields)).await,
            why,
        );
    }
    let added =
        json!([{"op": "add", "path": "/spec/initContainers", "value": [container]}]).to_string();
    let response =
        json!({"allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(added)});
    admission_webhook(&cluster, &mut admin, ("mutating", "pods"), move |_| {
        response.clone()
    })
    .await;
    assert_forbidden(
        admin
            .json(Method::POST, PODS, pod("other", json!({})))
            .await,
        "init container e with envFrom",
    );
}
