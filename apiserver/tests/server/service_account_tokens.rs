//! Service-account tokens: what they are bound to, and the keys that sign them.

use std::process::Command;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Rest};

const DEFAULT: &str = "/api/v1/namespaces/default";

async fn token(admin: &mut Rest, account: &str, bound: Value) -> String {
    let (path, request) = (
        format!("{DEFAULT}/serviceaccounts/{account}/token"),
        json!({"spec": {"boundObjectRef": bound}}),
    );
    let (_, issued) = admin.json(Method::POST, &path, request).await;
    issued["status"]["token"]
        .as_str()
        .unwrap_or_else(|| panic!("{issued}"))
        .to_owned()
}

async fn legacy_token(admin: &mut Rest, account: &str) -> String {
    let metadata =
        json!({"name": "legacy", "annotations": {"kubernetes.io/service-account.name": account}});
    let secret = json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"});
    assert_eq!(
        admin
            .json(Method::POST, &format!("{DEFAULT}/secrets"), secret)
            .await
            .0,
        201
    );
    let secret = admin
        .once(&format!("{DEFAULT}/secrets/legacy"), |secret| {
            secret["data"]["token"].is_string()
        })
        .await;
    String::from_utf8(
        STANDARD
            .decode(secret["data"]["token"].as_str().unwrap())
            .unwrap(),
    )
    .unwrap()
}

async fn holds(admin: &mut Rest, token: &str) -> bool {
    // A consistent read, after which the cache shows what was planted.
    admin.json(Method::GET, DEFAULT, Value::Null).await;
    let review = json!({"spec": {"token": token}});
    admin
        .json(
            Method::POST,
            "/apis/authentication.k8s.io/v1/tokenreviews",
            review,
        )
        .await
        .1["status"]["authenticated"]
        == true
}

fn plant(cluster: &Cluster, key: &str, kind: &str, mut metadata: Value) {
    metadata["name"] = "x".into();
    metadata["namespace"] = key.split_once('/').map(|(_, namespace)| namespace).into();
    let object = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": {"serviceAccountName": "x"}});
    cluster.plant(&format!("/registry/{key}/x"), &object);
}

fn deleted_ago(seconds: i64) -> Value {
    let time = Timestamp::now() - SignedDuration::from_secs(seconds);
    json!({"uid": "first", "finalizers": ["example.com/hold"], "deletionTimestamp": format!("{time:.0}")})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_ends_a_minute_after_its_object_is_deleted_and_with_its_uid() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let account = ("serviceaccounts/default", "ServiceAccount");
    for (key, kind) in [
        account,
        ("pods/default", "Pod"),
        ("secrets/default", "Secret"),
        ("minions", "Node"),
    ] {
        plant(&cluster, key, kind, json!({"uid": "first"}));
        let bound = if kind == account.1 {
            Value::Null
        } else {
            json!({"apiVersion": "v1", "kind": kind, "name": "x"})
        };
        let token = token(&mut admin, "x", bound).await;
        for (metadata, expected) in [
            (json!({"uid": "first"}), true),
            (deleted_ago(-30), true),
            (deleted_ago(5), true),
            (deleted_ago(61), false),
            (
                json!({"uid": "second", "labels": {"restored-from": "first"}}),
                false,
            ),
            (json!({"uid": "first"}), true),
        ] {
            plant(&cluster, key, kind, metadata.clone());
            assert_eq!(
                holds(&mut admin, &token).await,
                expected,
                "{kind} {metadata}"
            );
        }
    }

    let (legacy, secret) = (
        legacy_token(&mut admin, "x").await,
        format!("{DEFAULT}/secrets/legacy"),
    );
    for (since, expected) in [(json!("2026-01-01"), false), (Value::Null, true)] {
        let patch =
            json!({"metadata": {"labels": {"kubernetes.io/legacy-token-invalid-since": since}}});
        assert_eq!(admin.json(Method::PATCH, &secret, patch).await.0, 200);
        assert_eq!(holds(&mut admin, &legacy).await, expected);
    }
    plant(&cluster, account.0, account.1, deleted_ago(0));
    assert!(
        !holds(&mut admin, &legacy).await,
        "a legacy token has no minute of grace"
    );
}

fn openssl(arguments: &str) -> String {
    let output = Command::new("openssl")
        .args(arguments.split(' '))
        .output()
        .expect("openssl");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_every_form_rotate_without_a_restart() {
    let cluster = Cluster::start_with(|directory| {
        std::fs::copy(directory.join("sa.key"), directory.join("sa.pub")).unwrap();
        vec![format!(
            "--service-account-key-file={}",
            directory.join("sa.pub").display()
        )]
    })
    .await;
    let file = |name: &str| cluster.directory.path().join(name);
    let mut admin = cluster.rest(ADMIN).await;
    plant(
        &cluster,
        "serviceaccounts/default",
        "ServiceAccount",
        json!({"uid": "first"}),
    );
    let mut tokens = vec![
        legacy_token(&mut admin, "x").await,
        token(&mut admin, "x", Value::Null).await,
    ];
    let (mut all, mut newest) = (
        std::fs::read_to_string(file("sa.pub")).unwrap(),
        String::new(),
    );
    for (generate, export) in [
        ("ecparam -genkey -name prime256v1", "pkey -pubout -in"),
        (
            "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384",
            "req -x509 -subj /CN=a -key",
        ),
        ("genrsa -traditional 2048", "rsa -RSAPublicKey_out -in"),
        ("genrsa 2048", "pkey -pubout -in"),
    ] {
        std::fs::write(file("next.key"), openssl(generate)).unwrap();
        let public = openssl(&format!("{export} {}", file("next.key").display()));
        newest = format!("# {generate}\n\n{public}").replace('\n', "\r\n");
        all += &newest;
        std::fs::write(file("sa.pub"), &all).unwrap();
        std::fs::rename(file("next.key"), file("sa.key")).unwrap();
        tokens.push(token(&mut admin, "x", Value::Null).await);
        for token in &tokens {
            assert!(holds(&mut admin, token).await, "{generate}");
        }
    }
    let (_, published) = admin
        .json(Method::GET, "/openid/v1/jwks", Value::Null)
        .await;
    let listed = |field| {
        published["keys"]
            .as_array()
            .unwrap()
            .iter()
            .map(move |key| key[field].as_str().unwrap())
    };
    assert_eq!(
        listed("alg").collect::<Vec<_>>(),
        ["ES256", "ES256", "ES384", "RS256", "RS256"]
    );
    let signers = tokens[1..]
        .iter()
        .map(|token| jsonwebtoken::decode_header(token).unwrap().kid.unwrap());
    assert_eq!(
        listed("kid").collect::<Vec<_>>(),
        signers.collect::<Vec<_>>()
    );

    std::fs::write(file("sa.pub"), "half a file").unwrap();
    assert_eq!(
        admin
            .json(Method::GET, "/openid/v1/jwks", Value::Null)
            .await
            .1,
        published
    );
    std::fs::write(file("sa.pub"), newest).unwrap();
    admin
        .once("/openid/v1/jwks", |published| {
            published["keys"][1].is_null()
        })
        .await;
    for token in &tokens {
        assert_eq!(
            holds(&mut admin, token).await,
            Some(token) == tokens.last(),
            "also those that were remembered"
        );
    }
}
