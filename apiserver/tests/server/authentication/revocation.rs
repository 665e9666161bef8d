//! Revoked client certificates, on both ports.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Method;
use http_body_util::BodyExt;
use keelson_grpc::api::{CallRequest, Target, Verb, WatchRequest};
use rcgen::PublicKeyData;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{eventually, who, write};
use crate::harness::{ADMIN, Cluster, write_identity};

const KEY: &str = "/keelson/revoked-certificates";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// Whether a new connection to each port is accepted.
async fn accepted(cluster: &Cluster, file: &str) -> [bool; 2] {
    let call = CallRequest {
        verb: Verb::Get.into(),
        target: Some(Target::default()),
        ..CallRequest::default()
    };
    let called = cluster.grpc(file).await.call(call).await;
    let is_revoked = |error: tonic::Status| {
        error.code() == tonic::Code::Unauthenticated && error.message().contains("revoked")
    };
    [
        who(&mut cluster.with_certificate(file).await, &[]).await != 401,
        !called.is_err_and(is_revoked),
    ]
}

/// Has the API sign a certificate for jane.
async fn request_certificate(cluster: &Cluster, file: &str) {
    let (key, mut parameters) = (
        rcgen::KeyPair::generate().expect("a key"),
        rcgen::CertificateParams::default(),
    );
    parameters
        .distinguished_name
        .push(rcgen::DnType::CommonName, "jane");
    parameters.distinguished_name.push(
        rcgen::DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57683, 2]),
        "uid-7",
    );
    let pem = parameters
        .serialize_request(&key)
        .and_then(|request| request.pem())
        .expect("a request");
    let spec = json!({ "request": BASE64_STANDARD.encode(pem), "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth"] });
    let mut admin = cluster.rest(ADMIN).await;
    admin
        .json(
            Method::POST,
            REQUESTS,
            json!({ "metadata": { "name": file }, "spec": spec }),
        )
        .await;
    let approval =
        json!({ "status": { "conditions": [{ "type": "Approved", "status": "True" }] } });
    admin
        .json(
            Method::PATCH,
            &format!("{REQUESTS}/{file}/approval"),
            approval,
        )
        .await;
    let signed = admin
        .once(&format!("{REQUESTS}/{file}"), |found| {
            found["status"]["certificate"].is_string()
        })
        .await;
    let pem = BASE64_STANDARD
        .decode(signed["status"]["certificate"].as_str().expect("signed"))
        .expect("base64");
    write(
        cluster,
        &format!("{file}.crt"),
        &String::from_utf8_lossy(&pem),
    );
    write(cluster, &format!("{file}.key"), &key.serialize_pem());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_certificate_is_refused_and_its_connections_are_closed() {
    let mut cluster = Cluster::start().await;
    let directory = cluster.directory.path().to_owned();
    ["lost", "kept"]
        .iter()
        .for_each(|file| write_identity(&directory, file, "ops", "system:masters"));
    request_certificate(&cluster, "before").await;
    let jane = who(&mut cluster.with_certificate("before").await, &[]).await;
    let der = CertificateDer::from_pem_file(directory.join("before.crt")).expect("a certificate");
    let id = format!("X509SHA256={}", hex::encode(Sha256::digest(&der)));
    assert_eq!(
        jane["extra"],
        json!({ "authentication.kubernetes.io/credential-id": [id] })
    );
    assert_eq!(jane["uid"], "uid-7");

    let (mut lost, mut kept) = (
        cluster.with_certificate("lost").await,
        cluster.with_certificate("kept").await,
    );
    let watch = lost
        .open(Method::GET, "/api/v1/namespaces?watch=true", &[], "")
        .await;
    assert_eq!(watch.status(), 200);
    let handshake = [
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    let mut other = cluster.with_certificate("lost").await;
    let upgraded = hyper::upgrade::on(
        other
            .open(Method::GET, "/api/v1/namespaces?watch=true", &handshake, "")
            .await,
    );
    let mut upgraded = hyper_util::rt::TokioIo::new(upgraded.await.expect("a WebSocket"));
    let target = Target {
        version: "v1".to_owned(),
        resource: "namespaces".to_owned(),
        ..Target::default()
    };
    let request = WatchRequest {
        target: Some(target),
        send_initial_events: true,
        ..WatchRequest::default()
    };
    let mut events = cluster
        .grpc("lost")
        .await
        .watch(request)
        .await
        .expect("a watch")
        .into_inner();

    let key = rcgen::KeyPair::from_pem(
        &std::fs::read_to_string(directory.join("lost.key")).expect("a file"),
    );
    let key = hex::encode(Sha256::digest(
        key.expect("a key").subject_public_key_info(),
    ));
    let now = jiff::Timestamp::now().as_millisecond();
    cluster.plant(
        KEY,
        &json!([{ "name": "jane", "revokedAt": now }, { "name": "ops", "revokedAt": now, "keySha256": key }]),
    );
    let closed = async {
        assert!(watch.into_body().collect().await.is_err());
        assert!(
            tokio::io::copy(&mut upgraded, &mut tokio::io::sink())
                .await
                .is_err()
        );
        while events
            .message()
            .await
            .transpose()
            .expect("it is cut, and does not end in order")
            .is_ok()
        {}
    };
    tokio::time::timeout(Duration::from_secs(60), closed)
        .await
        .expect("the watches are closed");
    assert_eq!(who(&mut kept, &[]).await["username"], "ops");

    request_certificate(&cluster, "after").await;
    for _ in 0..2 {
        for (file, wanted) in [
            ("lost", false),
            ("before", false),
            ("kept", true),
            ("after", true),
        ] {
            assert_eq!(accepted(&cluster, file).await, [wanted; 2], "{file}");
        }
        cluster.restart().await;
    }
    // It is not anonymous either, and another credential beside it counts.
    assert_eq!(
        cluster
            .with_certificate("lost")
            .await
            .send(Method::GET, "/healthz", &[], "")
            .await
            .0,
        401
    );
    let token = format!("Bearer {ADMIN}");
    assert_eq!(
        who(
            &mut cluster.with_certificate("lost").await,
            &[("authorization", &token)]
        )
        .await["username"],
        "admin"
    );

    // A server that has never read a good list accepts no certificate.
    cluster.plant(KEY, &json!("damaged"));
    cluster.restart().await;
    assert_eq!(accepted(&cluster, "kept").await, [false; 2]);

    cluster.plant(KEY, &Value::Array(Vec::new()));
    eventually("the revocation is undone", async || {
        accepted(&cluster, "lost").await == [true; 2]
    })
    .await;
}
