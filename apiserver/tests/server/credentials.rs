//! Certificates that are asked for, tokens in Secrets, and the keys by which others check tokens.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::Method;
use rcgen::DnType;
use serde_json::{Value, json};

use crate::harness::{Cluster, NOBODY, Rest};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const CLIENT: &str = "kubernetes.io/kube-apiserver-client";

/// A request of a user in two groups.
fn request(key: &rcgen::KeyPair, signer: &str, user: &str, group: &str) -> Value {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, user);
    parameters
        .distinguished_name
        .push(DnType::OrganizationName, "staff");
    parameters
        .distinguished_name
        .push(DnType::CustomDnType(vec![2, 5, 4, 10]), group);
    let pem = STANDARD.encode(parameters.serialize_request(key).unwrap().pem().unwrap());
    let usages = ["client auth", "digital signature"];
    json!({"metadata": {"name": user}, "spec": {"request": pem, "signerName": signer, "usages": usages, "username": "x"}})
}

fn approval() -> Value {
    json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}})
}

/// The status with which the signer responds.
async fn approved(admin: &mut Rest, request: Value) -> Value {
    let path = format!(
        "{REQUESTS}/{}",
        request["metadata"]["name"].as_str().unwrap()
    );
    let (code, made) = admin.json(Method::POST, REQUESTS, request).await;
    assert_eq!(
        (code, &made["spec"]["username"]),
        (201, &json!("admin")),
        "{made}"
    );
    assert_eq!(
        admin
            .json(Method::PATCH, &format!("{path}/status"), approval())
            .await
            .0,
        422
    );
    assert_eq!(
        admin
            .json(Method::PATCH, &format!("{path}/approval"), approval())
            .await
            .0,
        200
    );
    let gets_response = |found: &Value| {
        found["status"]["certificate"].is_string() || found["status"]["conditions"][1].is_object()
    };
    admin.once(&path, gets_response).await["status"].take()
}

async fn who(mut client: Rest) -> Value {
    let (_, mut review) = client
        .json(
            Method::POST,
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            json!({}),
        )
        .await;
    review
        .pointer_mut("/status/userInfo")
        .map(Value::take)
        .unwrap_or_default()
}

fn text(base64: &Value) -> String {
    String::from_utf8(STANDARD.decode(base64.as_str().unwrap()).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approved_request_gets_a_certificate_that_authenticates() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let key = rcgen::KeyPair::generate().unwrap();
    let status = approved(&mut admin, request(&key, CLIENT, "jane", "dev")).await;
    std::fs::write(
        cluster.directory.path().join("jane.crt"),
        text(&status["certificate"]),
    )
    .unwrap();
    std::fs::write(
        cluster.directory.path().join("jane.key"),
        key.serialize_pem(),
    )
    .unwrap();
    let jane = who(cluster.with_certificate("jane").await).await;
    assert_eq!(
        (&jane["username"], &jane["groups"]),
        (
            &json!("jane"),
            &json!(["staff", "dev", "system:authenticated"])
        )
    );

    assert_eq!(
        admin
            .json(
                Method::POST,
                REQUESTS,
                request(&key, CLIENT, "root", "system:masters")
            )
            .await
            .0,
        403
    );
    let refused = [
        (CLIENT, "keelson:apiserver"),
        (CLIENT, "front-proxy-client"),
        (
            "kubernetes.io/kube-apiserver-client-kubelet",
            "system:node:a",
        ),
        ("kubernetes.io/kubelet-serving", "system:node:b"),
    ];
    for (signer, user) in refused {
        let status = approved(&mut admin, request(&key, signer, user, "system:nodes")).await;
        assert_eq!(
            (&status["conditions"][1]["type"], status.get("certificate")),
            (&json!("Failed"), None),
            "{user}"
        );
    }

    // To write the subresource is not enough to approve.
    let rule = json!({"apiGroups": ["*"], "resources": ["certificatesigningrequests/approval"], "verbs": ["patch"]});
    let role = json!({"metadata": {"name": "clerk"}, "rules": [rule]});
    let binding = json!({"metadata": {"name": "clerk"}, "roleRef": {"kind": "ClusterRole", "name": "clerk"},
        "subjects": [{"kind": "User", "name": "nobody"}]});
    admin
        .json(
            Method::POST,
            "/apis/rbac.authorization.k8s.io/v1/clusterroles",
            role,
        )
        .await;
    admin
        .json(
            Method::POST,
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
            binding,
        )
        .await;
    admin
        .json(Method::POST, REQUESTS, request(&key, CLIENT, "late", "dev"))
        .await;
    let late = format!("{REQUESTS}/late/approval");
    let (_, rejection) = cluster
        .rest(NOBODY)
        .await
        .json(Method::PATCH, &late, approval())
        .await;
    assert!(
        rejection["message"]
            .as_str()
            .unwrap()
            .contains("user not permitted to approve"),
        "{rejection}"
    );

    let long_ago =
        json!({"type": "Denied", "status": "True", "lastUpdateTime": "2020-01-01T00:00:00Z"});
    assert_eq!(
        admin
            .json(
                Method::PATCH,
                &late,
                json!({"status": {"conditions": [long_ago]}})
            )
            .await
            .0,
        200
    );
    admin.once(&late, |found| found["code"] == 404).await;
    assert_eq!(
        admin
            .json(Method::GET, &format!("{REQUESTS}/jane"), Value::Null)
            .await
            .0,
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_in_a_secret_holds_while_secret_and_account_do() {
    const HERE: &str = "/api/v1/namespaces/default";
    let (cluster, mut admin) = Cluster::with_admin().await;
    admin
        .json(
            Method::POST,
            &format!("{HERE}/serviceaccounts"),
            json!({"metadata": {"name": "robot"}}),
        )
        .await;
    for ends in ["secrets/token", "serviceaccounts/robot"] {
        let secret = json!({"metadata": {"name": "token", "annotations": {"kubernetes.io/service-account.name": "robot"}},
            "type": "kubernetes.io/service-account-token"});
        assert_eq!(
            admin
                .json(Method::POST, &format!("{HERE}/secrets"), secret)
                .await
                .0,
            201
        );
        let path = format!("{HERE}/secrets/token");
        let data = admin.once(&path, |secret| secret["data"].is_object()).await["data"].take();
        assert_eq!(text(&data["namespace"]), "default");
        assert_eq!(
            text(&data["ca.crt"]),
            std::fs::read_to_string(cluster.directory.path().join("ca.crt")).unwrap()
        );
        let token = text(&data["token"]);
        assert_eq!(
            who(cluster.rest(&token).await).await["username"],
            "system:serviceaccount:default:robot"
        );

        let (_, keys) = cluster
            .rest(&token)
            .await
            .json(Method::GET, "/openid/v1/jwks", Value::Null)
            .await;
        let key = jsonwebtoken::DecodingKey::from_jwk(
            &serde_json::from_value(keys["keys"][0].clone()).unwrap(),
        )
        .unwrap();
        let mut validation = jsonwebtoken::Validation::new(jsonwebtoken::Algorithm::ES256);
        validation.set_required_spec_claims(&["sub"]);
        jsonwebtoken::decode::<Value>(&token, &key, &validation)
            .expect("the published key is the one that signs");

        admin
            .json(Method::DELETE, &format!("{HERE}/{ends}"), Value::Null)
            .await;
        admin.once(&path, |found| found["code"] == 404).await;
        assert_eq!(
            cluster
                .rest(&token)
                .await
                .json(Method::GET, "/version", Value::Null)
                .await
                .0,
            401
        );
    }
}
