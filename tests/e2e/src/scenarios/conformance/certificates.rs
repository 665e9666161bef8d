//! ClusterTrustBundles and PodCertificateRequests, and their projected volumes. The specs play the
//! signer.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use keelson_harness::{Result, eventually};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PublicKeyData,
    SubjectPublicKeyInfo,
};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use super::collection::{
    APPLY, MERGE, OPERATIONS, STRATEGIC, assert_has, each, is_true, merged, name_of,
};
use super::life_cycle::LifeCycle;
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    ("ClusterTrustBundle API operations", bundle_operations),
    ("PodCertificateRequest API operations", request_operations),
    (
        "mount ClusterTrustBundles by name, and by signer and selector",
        bundles_are_mounted,
    ),
    (
        "mount a big number (>100) of CTBs",
        many_bundles_are_mounted,
    ),
    (
        "MaxExpirationSeconds exceeds maximum, or is less than minimum",
        lifetimes_are_bounded,
    ),
    (
        "a pod gets a certificate for each type of key",
        certificates_are_mounted,
    ),
    (
        "a pod whose certificate is denied does not start",
        denial_keeps_the_pod_waiting,
    ),
];

fn authority() -> Result<CertifiedIssuer<'static, KeyPair>> {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(CertifiedIssuer::self_signed(
        parameters,
        KeyPair::generate()?,
    )?)
}

fn outcome(name: &str) -> Value {
    json!({ "conditions": [{ "type": name, "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" }] })
}

/// Returns the key of a request as a SubjectPublicKeyInfo in DER.
fn requested_key(request: &Value) -> Result<Vec<u8>> {
    let stub = BASE64_STANDARD.decode(
        request["spec"]["stubPKCS10Request"]
            .as_str()
            .unwrap_or_default(),
    )?;
    Ok(X509CertificationRequest::from_der(&stub)?
        .1
        .certification_request_info
        .subject_pki
        .raw
        .to_vec())
}

/// Returns the status that issues a certificate for an hour.
fn issue(request: &Value) -> Result<Value> {
    let now = Duration::from_secs(Timestamp::now().as_second().try_into()?);
    let [begin, refresh, end] = [0, 900, 3600].map(|seconds| now + Duration::from_secs(seconds));
    let mut parameters = CertificateParams::default();
    [parameters.not_before, parameters.not_after] =
        [begin, end].map(|time| rcgen::date_time_ymd(1970, 1, 1) + time);
    let chain = parameters
        .signed_by(
            &SubjectPublicKeyInfo::from_der(&requested_key(request)?)?,
            &*authority()?,
        )?
        .pem();
    let [begin, refresh, end] =
        [begin, refresh, end].map(|time| (Timestamp::UNIX_EPOCH + time).to_string());
    Ok(merged(
        outcome("Issued"),
        json!({ "certificateChain": chain, "notBefore": begin, "beginRefreshAt": refresh, "notAfter": end }),
    ))
}

fn bundle_operations(stage: &Stage) -> Result<()> {
    let bundle =
        || authority().map(|authority| json!({ "spec": { "trustBundle": authority.pem() } }));
    let patches = &[STRATEGIC, APPLY, MERGE, OPERATIONS];
    LifeCycle {
        patches,
        changes: [bundle()?, bundle()?],
        ..LifeCycle::of("ClusterTrustBundle", bundle()?)
    }
    .run(stage)
}

fn request_operations(stage: &Stage) -> Result<()> {
    let stub = BASE64_STANDARD.encode(
        CertificateParams::default()
            .serialize_request(&KeyPair::generate()?)?
            .der(),
    );
    let request = json!({ "spec": { "signerName": "example.com/none", "podName": "p", "podUID": "1", "serviceAccountName": "default",
        "serviceAccountUID": "2", "nodeName": "absent", "nodeUID": "3", "stubPKCS10Request": stub } });
    let patches = &[STRATEGIC, APPLY, MERGE, OPERATIONS];
    LifeCycle {
        patches,
        ..LifeCycle::of("PodCertificateRequest", request.clone())
    }
    .run(stage)?;

    // A status can be written only once, so the life cycle leaves it out.
    let (requests, issued) = (stage.all("PodCertificateRequest"), issue(&request)?);
    let pending = stage.put("PodCertificateRequest", "once", request)?;
    let with_status = |status: Value| merged(pending.clone(), json!({ "status": status }));
    for (field, wrong) in [
        ("certificateChain", json!(authority()?.pem())),
        ("notBefore", issued["beginRefreshAt"].clone()),
        ("notAfter", issued["beginRefreshAt"].clone()),
        ("beginRefreshAt", issued["notAfter"].clone()),
    ] {
        let response = requests.offer(
            "PUT",
            "once/status",
            &with_status(merged(issued.clone(), json!({ field: wrong }))),
        )?;
        assert_eq!(
            response["details"]["causes"][0]["field"],
            format!("status.{field}"),
            "{response}"
        );
    }
    let mut written = requests.offer("PUT", "once/status", &with_status(issued.clone()))?;
    assert_has(&written, &json!({ "status": issued }));
    written["status"] = outcome("Denied");
    assert_eq!(requests.offer("PUT", "once/status", &written)?["code"], 422);
    Ok(())
}

/// Creates the pod `user`, which has these sources at `/certs`.
fn mount(stage: &Stage, sources: Value) -> Result<Value> {
    let mut pod = stage.pod("sleep 600")?;
    pod["spec"]["securityContext"] = json!({ "runAsUser": 1000 });
    pod["spec"]["volumes"] = json!([{ "name": "certs", "projected": { "sources": sources } }]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{ "name": "certs", "mountPath": "/certs" }]);
    stage.put("Pod", "user", pod)
}

fn read(stage: &Stage, file: &str) -> Result<String> {
    stage.shell("user", "main", &format!("cat /certs/{file}"))
}

/// Waits for the FailedMount event with this text, and checks that the pod has not started.
fn until_mount_fails(stage: &Stage, text: &str) -> Result<()> {
    eventually(text, || {
        let events = stage.kubectl.api.call(
            "GET",
            &format!(
                "/api/v1/namespaces/{}/events?fieldSelector=reason=FailedMount",
                stage.name
            ),
            None,
        )?;
        let is_found = each(&events["items"]).any(|event| {
            event["message"]
                .as_str()
                .is_some_and(|message| message.contains(text))
        });
        if is_found {
            Ok(())
        } else {
            Err(events.to_string().into())
        }
    })?;
    assert_eq!(stage.all("Pod").get("user")?["status"]["phase"], "Pending");
    Ok(())
}

fn bundles_are_mounted(stage: &Stage) -> Result<()> {
    let (signer, prefix) = (
        format!("example.com/{}", stage.name),
        format!("example.com:{}", stage.name),
    );
    let sources = [
        json!({ "path": "named", "name": format!("{prefix}:first") }),
        json!({ "path": "live", "signerName": signer, "labelSelector": { "matchLabels": { "is": "live" } }, "optional": true }),
        json!({ "path": "cluster", "signerName": "kubernetes.io/kube-apiserver-serving", "labelSelector": {} }),
    ];
    mount(
        stage,
        json!(sources.map(|source| json!({ "clusterTrustBundle": source }))),
    )?;
    until_mount_fails(stage, "first\" not found")?;
    let publish = |name: &str| -> Result<String> {
        let pem = authority()?.pem();
        let bundle = json!({ "metadata": { "labels": { "is": name } }, "spec": { "signerName": signer, "trustBundle": pem } });
        stage
            .put("ClusterTrustBundle", &format!("{prefix}:{name}"), bundle)
            .map(|_| pem)
    };
    let first = publish("first")?;
    stage
        .all("Pod")
        .until("user", |pod| is_true(pod, "Ready"))?;
    assert_eq!(
        [read(stage, "named")?, read(stage, "live")?],
        [first, String::new()]
    );
    assert_eq!(
        read(stage, "cluster")?,
        stage.all("ConfigMap").get("kube-root-ca.crt")?["data"]["ca.crt"]
    );
    let live = publish("live")?;
    eventually("the file follows the bundles", || {
        if read(stage, "live")? == live {
            Ok(())
        } else {
            Err("it is the old one".into())
        }
    })
}

fn many_bundles_are_mounted(stage: &Stage) -> Result<()> {
    const BUNDLES: usize = 150;
    let signer = format!("example.com/{}", stage.name);
    let mut sources = vec![
        json!({ "clusterTrustBundle": { "path": "all", "signerName": signer, "labelSelector": {} } }),
        json!({ "clusterTrustBundle": { "path": "none", "signerName": signer, "optional": true } }),
    ];
    for number in 0..BUNDLES {
        let name = format!("example.com:{}:{number}", stage.name);
        stage.put(
            "ClusterTrustBundle",
            &name,
            json!({ "spec": { "signerName": signer, "trustBundle": authority()?.pem() } }),
        )?;
        sources.push(
            json!({ "clusterTrustBundle": { "path": format!("each/{number}"), "name": name } }),
        );
    }
    mount(stage, sources.into())?;
    stage
        .all("Pod")
        .until("user", |pod| is_true(pod, "Ready"))?;
    for (files, count) in [("each/*", BUNDLES), ("all", BUNDLES), ("none", 0)] {
        assert_eq!(
            read(stage, files)?.matches("BEGIN CERTIFICATE").count(),
            count,
            "{files}"
        );
    }
    Ok(())
}

fn lifetimes_are_bounded(stage: &Stage) -> Result<()> {
    let mount_for = |seconds: i64| {
        mount(
            stage,
            json!([merged(
                certificate_source("ED25519"),
                json!({ "podCertificate": { "maxExpirationSeconds": seconds } })
            )]),
        )
    };
    for (seconds, bound) in [(3599, "must be >= 3600"), (7_862_401, "must be <= 7862400")] {
        let response = mount_for(seconds);
        assert!(
            response
                .as_ref()
                .is_err_and(|error| error.to_string().contains(bound)),
            "{response:?}"
        );
    }
    mount_for(3600)?;
    let request = stage
        .all("PodCertificateRequest")
        .watch("?labelSelector=")?
        .event()?
        .1;
    assert_eq!(request["spec"]["maxExpirationSeconds"], 3600);
    Ok(())
}

fn certificate_source(key_type: &str) -> Value {
    json!({ "podCertificate": { "signerName": "example.com/test", "keyType": key_type, "userAnnotations": { "example.com/type": key_type },
        "keyPath": format!("{key_type}.key"), "certificateChainPath": format!("{key_type}.crt"), "credentialBundlePath": key_type } })
}

fn certificates_are_mounted(stage: &Stage) -> Result<()> {
    const KEY_TYPES: [&str; 6] = [
        "RSA3072",
        "RSA4096",
        "ECDSAP256",
        "ECDSAP384",
        "ECDSAP521",
        "ED25519",
    ];
    let requests = stage.all("PodCertificateRequest");
    let mut watch = requests.watch("?labelSelector=")?;
    let pod = mount(stage, json!(KEY_TYPES.map(certificate_source)))?;
    // The agent replaces a request that is lost, as after a restore.
    requests.delete(name_of(&watch.until(|change, _| change == "ADDED")?))?;
    let mut issued = Vec::new();
    for _ in KEY_TYPES {
        let request = watch.until(|change, _| change == "ADDED")?;
        assert_has(
            &request["spec"],
            &json!({ "podUID": pod["metadata"]["uid"], "maxExpirationSeconds": 86400 }),
        );
        issued.push(requests.patch(
            &format!("{}/status", name_of(&request)),
            MERGE,
            &json!({ "status": issue(&request)? }),
        )?);
    }
    stage
        .all("Pod")
        .until("user", |pod| is_true(pod, "Ready"))?;
    for request in &issued {
        let name = request["spec"]["unverifiedUserAnnotations"]["example.com/type"]
            .as_str()
            .unwrap_or_default();
        let (key, chain) = (
            read(stage, &format!("{name}.key"))?,
            read(stage, &format!("{name}.crt"))?,
        );
        assert_eq!(
            KeyPair::from_pem(&key)?.subject_public_key_info(),
            requested_key(request)?,
            "{name}"
        );
        assert_eq!(chain, request["status"]["certificateChain"]);
        assert_eq!(read(stage, name)?, key + &chain);
    }
    assert_eq!(
        stage.shell(
            "user",
            "main",
            "stat -Lc '%a %u' /certs/ED25519.key; stat -fc %T /certs"
        )?,
        "600 1000\ntmpfs\n"
    );
    stage.all("Pod").delete("user")?;
    requests.until_gone(name_of(&issued[0]))
}

fn denial_keeps_the_pod_waiting(stage: &Stage) -> Result<()> {
    let requests = stage.all("PodCertificateRequest");
    mount(stage, json!([certificate_source("ED25519")]))?;
    let request = requests
        .watch("?labelSelector=")?
        .until(|change, _| change == "ADDED")?;
    requests.patch(
        &format!("{}/status", name_of(&request)),
        MERGE,
        &json!({ "status": outcome("Denied") }),
    )?;
    until_mount_fails(stage, "was denied by example.com/test")
}
