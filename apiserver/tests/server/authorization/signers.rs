//! Tests who may request a pod's certificate, issue it, and publish a signer's ClusterTrustBundle.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::Method;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};

use super::support::*;
use crate::harness::{Cluster, NOBODY, write_identity};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";

/// Returns the rules to write a resource, and to use the verb on one signer.
fn rights(resource: &str, verb: &str, signer: &str) -> Value {
    json!([{"apiGroups": ["*"], "resources": [resource], "verbs": ["*"]},
        {"apiGroups": ["*"], "resources": ["signers"], "resourceNames": [signer], "verbs": [verb]}])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_requests_only_what_its_pod_mounts_and_only_that_signer_responds() {
    let cluster = Cluster::start().await;
    write_identity(
        cluster.directory.path(),
        "n1",
        "system:node:n1",
        "system:nodes",
    );
    let (mut admin, mut node) = (admin(&cluster).await, cluster.with_certificate("n1").await);
    let uid = |object: Value| object["metadata"]["uid"].clone();
    let source = |name| json!({"podCertificate": {"signerName": format!("a.io/{name}"), "keyType": "ED25519", "keyPath": name}});
    let on = |node| json!({"nodeName": node, "volumes": [{"name": "v", "projected": {"sources": [source("x"), source("y")]}}]});
    admin.create(PODS, pod("far", on("n2"))).await;
    let stub = CertificateParams::default()
        .serialize_request(&KeyPair::generate().unwrap())
        .unwrap();
    let spec = json!({"signerName": "a.io/x", "stubPKCS10Request": STANDARD.encode(stub.der()),
        "podName": "web", "podUID": uid(admin.create(PODS, pod("web", on("n1"))).await),
        "nodeName": "n1", "nodeUID": uid(node.create("/api/v1/nodes", named("n1")).await),
        "serviceAccountName": "default", "serviceAccountUID": uid(get(&mut admin, &format!("{DEFAULT}/serviceaccounts/default")).await.1)});
    let request = |name: &str, field: &str, value: &str| {
        let mut request = json!({"metadata": {"name": name}, "spec": spec});
        request["spec"][field] = value.into();
        request
    };
    let mut forged = stub.der().to_vec();
    *forged.last_mut().unwrap() ^= 1;
    for (field, value, code, why) in [
        ("nodeName", "n2", 403, "not the requesting node"),
        ("podName", "far", 403, "is not running on node"),
        (
            "serviceAccountName",
            "admin",
            403,
            "does not have the service account",
        ),
        ("podUID", "1", 403, "spec.podUID"),
        ("nodeUID", "1", 403, "spec.nodeUID"),
        ("serviceAccountUID", "1", 403, "spec.serviceAccountUID"),
        ("signerName", "a.io/z", 403, "has no podCertificate source"),
        (
            "stubPKCS10Request",
            &STANDARD.encode(forged),
            422,
            "invalid signature",
        ),
    ] {
        assert_refused(
            node.json(Method::POST, REQUESTS, request("wrong", field, value))
                .await,
            code,
            why,
        );
    }
    for name in ["x", "y"] {
        node.create(
            REQUESTS,
            request(name, "signerName", &format!("a.io/{name}")),
        )
        .await;
    }
    for (selected, code) in [("n1", 200), ("n2", 403)] {
        assert_eq!(
            get(
                &mut node,
                &format!("{REQUESTS}?fieldSelector=spec.nodeName={selected}")
            )
            .await
            .0,
            code
        );
    }

    grant(
        &mut admin,
        "nobody",
        rights("podcertificaterequests/status", "sign", "a.io/x"),
    )
    .await;
    let mut signer = cluster.rest(NOBODY).await;
    let denial = json!({"status": {"conditions": [{"type": "Denied", "status": "True", "reason": "No", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
    let [own, other] = ["x", "y"].map(|name| format!("{REQUESTS}/{name}/status"));
    assert_eq!(node.json(Method::PATCH, &own, denial.clone()).await.0, 403);
    assert_refused(
        signer.json(Method::PATCH, &other, denial.clone()).await,
        422,
        "is not permitted to \"sign\"",
    );
    patch(&mut signer, &own, denial).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_holds_authorities_and_takes_the_right_to_attest() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let key = KeyPair::generate().unwrap();
    let [authority, leaf] = [IsCa::Ca(BasicConstraints::Unconstrained), IsCa::NoCa].map(|is_ca| {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = is_ca;
        parameters.self_signed(&key).unwrap().pem()
    });
    let bundle = |name: &str, signer: &str, pem: &str| json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": pem}});
    grant(
        &mut admin,
        "nobody",
        rights("clustertrustbundles", "attest", "a.io/*"),
    )
    .await;
    let mut user = cluster.rest(NOBODY).await;
    for (wrong, code, why) in [
        (
            bundle("b.io:x:1", "b.io/x", &authority),
            403,
            "not permitted to attest",
        ),
        (
            bundle("b.io:x:1", "a.io/x", &authority),
            422,
            "must be named with prefix a.io:x:",
        ),
        (
            bundle("b.io:x:1", "", &authority),
            422,
            "without signer name",
        ),
        (
            bundle("plain", "", &leaf),
            422,
            "does not have the CA bit set",
        ),
        (
            bundle("plain", "", &key.serialize_pem()),
            422,
            "bad block type: PRIVATE KEY",
        ),
        (
            bundle("plain", "", &authority.repeat(2)),
            422,
            "duplicate trust anchor",
        ),
        (
            bundle("plain", "", "text"),
            422,
            "at least one trust anchor",
        ),
    ] {
        assert_refused(user.json(Method::POST, BUNDLES, wrong).await, code, why);
    }
    user.create(BUNDLES, bundle("a.io:x:1", "a.io/x", &authority))
        .await;
    admin
        .create(BUNDLES, bundle("b.io:x:1", "b.io/x", &authority))
        .await;
    let foreign = format!("{BUNDLES}/b.io:x:1");
    assert_forbidden(
        user.json(
            Method::PATCH,
            &foreign,
            json!({"metadata": {"labels": {"a": "b"}}}),
        )
        .await,
        "attest",
    );
    assert_refused(
        user.json(
            Method::PATCH,
            &foreign,
            json!({"spec": {"signerName": null}}),
        )
        .await,
        422,
        "immutable",
    );
}
