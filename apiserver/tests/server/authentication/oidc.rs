//! ID tokens of mock issuers.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::{Method, request::Parts};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{bearer, eventually, respond, review, write};
use crate::harness::Cluster;
use crate::listener::listen;

/// Any path of the mock is an issuer, and all have the same keys.
#[derive(Default)]
struct Issuers {
    /// None: it is down.
    keys: Option<Vec<Value>>,
    fetches: usize,
}

async fn issuers(cluster: &Cluster) -> (String, Arc<Mutex<Issuers>>) {
    let shared = Arc::new(Mutex::new(Issuers::default()));
    let state = shared.clone();
    let address = listen(cluster, move |head: &Parts, _| {
        let base = format!("https://{}", head.headers["host"].to_str().expect("a host"));
        let mut state = state.lock();
        let Some(keys) = state.keys.clone() else {
            return respond(503, Value::Null);
        };
        let issuer = match head.uri.path() {
            "/keys" => {
                state.fetches += 1;
                return respond(200, json!({ "keys": keys }));
            }
            "/elsewhere" => "https://issuer.invalid".to_owned(),
            path => format!(
                "{base}{}",
                path.trim_end_matches("/.well-known/openid-configuration")
            ),
        };
        respond(
            200,
            json!({ "issuer": issuer, "jwks_uri": format!("{base}/keys") }),
        )
    });
    (format!("https://{}", address.await), shared)
}

struct Signer(&'static str, rcgen::KeyPair);

impl Signer {
    fn new(id: &'static str) -> Signer {
        Signer(
            id,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        )
    }

    fn jwk(&self) -> Value {
        let [x, y] = [1..33, 33..65]
            .map(|range| BASE64_URL_SAFE_NO_PAD.encode(&self.1.public_key_raw()[range]));
        json!({ "kty": "EC", "crv": "P-256", "kid": self.0, "x": x, "y": y })
    }

    /// No two tokens are the same, so none is found in the server's cache.
    fn token(&self, issuer: &str, changes: Value) -> String {
        let mut claims = json!({ "iss": issuer, "aud": "app", "exp": jiff::Timestamp::now().as_second() + 600,
            "sub": "42", "email": "ada@example.com", "groups": ["dev"], "hd": "example.com" });
        changes
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(key, value)| claims[key] = value.clone());
        let header = Header {
            kid: Some(self.0.to_owned()),
            ..Header::new(Algorithm::ES256)
        };
        jsonwebtoken::encode(
            &header,
            &claims,
            &EncodingKey::from_ec_der(&self.1.serialize_der()),
        )
        .expect("signed")
    }
}

async fn error(cluster: &Cluster, token: &str) -> String {
    assert_eq!(bearer(cluster, token).await, 401);
    review(cluster, token, &[]).await["error"]
        .as_str()
        .expect("an error")
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_flags_name_an_issuer_that_is_down_at_first_and_rotates_its_keys() {
    let mut cluster = Cluster::start().await;
    let (url, mock) = issuers(&cluster).await;
    let flags = format!(
        "issuer-url={url} client-id=app ca-file={}/ca.crt username-claim=email groups-claim=groups groups-prefix=oidc: \
         signing-algs=RS256,ES256 required-claim=hd=example.com",
        cluster.directory.path().display()
    );
    cluster.flags = flags
        .split(' ')
        .map(|flag| format!("--oidc-{flag}"))
        .collect();
    cluster.restart().await;

    let (first, second) = (Signer::new("first"), Signer::new("second"));
    let good = first.token(&url, json!({ "aud": ["other", "app"] }));
    let reviewed = review(&cluster, &good, &[]).await.to_string();
    assert!(
        reviewed.contains("[invalid bearer token, oidc: authenticator not initialized: Get "),
        "{reviewed}"
    );
    mock.lock().keys = Some(vec![first.jwk()]);
    let ada =
        json!({ "username": "ada@example.com", "groups": ["oidc:dev", "system:authenticated"] });
    assert_eq!(bearer(&cluster, &good).await, ada);
    assert_eq!(
        review(&cluster, &good, &["vault"]).await["error"],
        "invalid bearer token"
    );

    let claims = good.split('.').nth(1).expect("claims");
    let with_algorithm = |name: &str| {
        format!(
            "{}.{claims}.",
            BASE64_URL_SAFE_NO_PAD.encode(json!({ "alg": name }).to_string())
        )
    };
    for (token, wanted) in [
        (
            first.token(&url, json!({ "aud": "other" })),
            "expected audience",
        ),
        (
            first.token(&url, json!({ "exp": 1000 })),
            "token is expired",
        ),
        (
            first.token(&url, json!({ "exp": null })),
            "token is expired",
        ),
        (
            first.token(
                &url,
                json!({ "nbf": jiff::Timestamp::now().as_second() + 240 }),
            ),
            "before the nbf",
        ),
        (
            first.token(&url, json!({ "email_verified": false })),
            "email not verified",
        ),
        (
            first.token(&url, json!({ "hd": "example.org" })),
            "required claim hd value does not match",
        ),
        (
            first.token(&url, json!({ "groups": 1 })),
            "parse groups claim",
        ),
        (
            first.token(&format!("{url}/other"), json!({})),
            "invalid bearer token",
        ),
        (with_algorithm("none"), "unsupported algorithm"),
        (with_algorithm("HS256"), "unsupported algorithm"),
        (with_algorithm("ES384"), "unsupported algorithm"),
    ] {
        let error = error(&cluster, &token).await;
        assert!(error.contains(wanted), "{error}");
    }

    mock.lock().keys = Some(vec![second.jwk()]);
    assert_eq!(bearer(&cluster, &second.token(&url, json!({}))).await, ada);
    let (before, withdrawn) = (mock.lock().fetches, first.token(&url, json!({})));
    for token in
        std::iter::repeat_n(&withdrawn, 20).chain([&Signer::new("second").token(&url, json!({}))])
    {
        assert!(
            error(&cluster, token)
                .await
                .contains("failed to verify signature")
        );
    }
    assert!(
        mock.lock().fetches - before < 20,
        "42 bad signatures do not cause a fetch each"
    );
    mock.lock().keys = None;
    assert_eq!(bearer(&cluster, &second.token(&url, json!({}))).await, ada);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_names_several_issuers_and_is_reloaded() {
    let mut cluster = Cluster::start().await;
    let ((url, mock), signer) = (issuers(&cluster).await, Signer::new("only"));
    mock.lock().keys = Some(vec![signer.jwk()]);
    let ca =
        json!(std::fs::read_to_string(cluster.directory.path().join("ca.crt")).expect("the CA"));
    let head = "\u{feff}# Who may log in\r\napiVersion: apiserver.config.k8s.io/v1\r\nkind: AuthenticationConfiguration\r\n\
        anonymous:\r\n  enabled: true\r\n  conditions:\r\n  - path: /livez\r\n\r\njwt:\r\n";
    let entry = |issuer: &str, username: &str| {
        format!(
            "- issuer: {{{issuer}, audiences: [app], certificateAuthority: {ca}}}\r\n  claimMappings: {{username: {username}}}\r\n"
        )
    };
    let first = entry(&format!("url: '{url}/a'"), "{claim: sub, prefix: 'a:'}");
    let second = |prefix: &str| {
        let issuer = format!("url: 'https://issuer.invalid', discoveryURL: '{url}/elsewhere'");
        entry(
            &issuer,
            &format!("{{expression: '\"{prefix}\" + claims.sub'}}"),
        )
    };
    let path = write(
        &cluster,
        "authentication.yaml",
        &format!("{head}{first}{}", second("b:")),
    );
    cluster.flags = vec![format!("--authentication-config={path}")];
    cluster.restart().await;

    let mut anonymous = cluster.anonymous().await;
    for (path, code) in [
        ("/livez", 200),
        ("/livez/ping", 401),
        ("/healthz", 401),
        ("/api", 401),
    ] {
        assert_eq!(
            anonymous.send(Method::GET, path, &[], "").await.0,
            code,
            "{path}"
        );
    }
    assert_eq!(
        cluster
            .rest("wrong")
            .await
            .send(Method::GET, "/livez", &[], "")
            .await
            .0,
        401
    );
    let tokens = [format!("{url}/a"), "https://issuer.invalid".to_owned()]
        .map(|issuer| signer.token(&issuer, json!({})));
    let names = async || {
        let [a, b] = [
            bearer(&cluster, &tokens[0]).await,
            bearer(&cluster, &tokens[1]).await,
        ];
        json!([a["username"], b["username"]])
    };
    assert_eq!(names().await, json!(["a:42", "b:42"]));

    // Issuers that stay keep their keys, also while they are down.
    mock.lock().keys = None;
    write(
        &cluster,
        "authentication.yaml",
        &format!("{head}{}", second("c:")),
    );
    eventually("the file is reloaded", async || {
        names().await == json!([null, "c:42"])
    })
    .await;

    // The mock names another issuer in this discovery document, so the server fetches it and keeps
    // what it has.
    let wrong = entry(
        &format!("url: 'https://other.invalid', discoveryURL: '{url}/keys'"),
        "{claim: sub, prefix: ''}",
    );
    let before = mock.lock().fetches;
    mock.lock().keys = Some(vec![signer.jwk()]);
    write(&cluster, "authentication.yaml", &format!("{head}{wrong}"));
    eventually("the file is tried", async || mock.lock().fetches > before).await;
    assert_eq!(names().await, json!([null, "c:42"]));
    write(&cluster, "authentication.yaml", &format!("{head}{first}"));
    eventually("a good file counts again", async || {
        names().await == json!(["a:42", null])
    })
    .await;
}
