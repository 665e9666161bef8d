use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use proptest::prelude::*;
use proptest::test_runner::Config;
use serde_json::{Value, json};

use super::jwt::Key;
use super::*;

/// The example of Kubernetes' documentation.
const DOCUMENTED: &str = r#"---
# CAUTION: this is an example configuration.
apiVersion: apiserver.config.k8s.io/v1beta1
kind: AuthenticationConfiguration
jwt:
- issuer:
    url: https://example.com # Same as --oidc-issuer-url.
    discoveryURL: https://discovery.example.com/.well-known/openid-configuration
    audiences:
    - my-app
    - my-other-app
    audienceMatchPolicy: MatchAny

  claimValidationRules:
  - claim: hd
    requiredValue: example.com
  - expression: 'claims.exp - claims.nbf <= 86400'
    message: total token lifetime must not exceed 24 hours
  claimMappings:
    username:
      expression: 'claims.username + ":external-user"'
    groups:
      expression: 'claims.roles.split(",")'
    uid:
      expression: 'claims.sub'
    extra:
    - key: 'example.com/tenant'
      valueExpression: 'claims.tenant'
  userValidationRules:
  - expression: "!user.username.startsWith('system:')" # the expression will evaluate to true
    message: 'username cannot used reserved system: prefix'
  - expression: "user.groups.all(group, !group.startsWith('system:'))"
    message: 'groups cannot used reserved system: prefix'
"#;

fn mapping(text: &str) -> Result<Mapping, String> {
    let compiled = validation::compile(
        &Configuration::parse(text)?,
        Some("https://kubernetes.default.svc"),
    );
    Ok(compiled?.remove(0).1)
}

fn claims(changes: Value) -> Value {
    let mut claims = json!({ "hd": "example.com", "exp": 2000, "nbf": 1000, "jti": "7c", "roles": "user,admin",
        "sub": "auth", "tenant": "72f9", "username": "foo" });
    changes
        .as_object()
        .into_iter()
        .flatten()
        .for_each(|(key, value)| claims[key] = value.clone());
    claims
}

#[test]
fn the_documented_file_maps_and_validates_claims() {
    let mapping = mapping(&DOCUMENTED.replace('\n', "\r\n")).expect("valid");
    let user = mapping.user(&claims(json!({}))).expect("a user");
    assert_eq!(
        json!([user.name, user.uid, user.groups, user.extra]),
        json!(["foo:external-user", "auth", ["user", "admin"],
            { "example.com/tenant": ["72f9"], "authentication.kubernetes.io/credential-id": ["JTI=7c"] }])
    );
    for (changes, wanted) in [
        (
            json!({ "hd": "other" }),
            "required claim hd value does not match. Got = other, want = example.com",
        ),
        (
            json!({ "exp": 90000 }),
            "failed: total token lifetime must not exceed 24 hours",
        ),
        (
            json!({ "username": "system:foo" }),
            "failed: username cannot used reserved system: prefix",
        ),
        (
            json!({ "roles": "a,system:masters" }),
            "failed: groups cannot used reserved system: prefix",
        ),
        (
            json!({ "username": 1 }),
            "error evaluating username claim expression",
        ),
        (
            json!({ "sub": 1 }),
            "uid claim expression must return a string",
        ),
        (
            json!({ "tenant": [1] }),
            "expression must return a string or a list of strings",
        ),
    ] {
        let error = mapping.user(&claims(changes)).expect_err(wanted);
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn claims_with_dots_are_found_by_their_escaped_names() {
    let mapping =
        mapping(&DOCUMENTED.replace("claims.username", "claims.kubernetes__dot__io.pod.name"))
            .expect("valid");
    let user = mapping.user(&claims(
        json!({ "kubernetes.io": { "pod": { "name": "web" } } }),
    ));
    assert_eq!(
        user.map(|user| user.name).as_deref(),
        Ok("web:external-user")
    );
}

#[test]
fn mistakes_in_the_file_are_named() {
    let username = r#"expression: 'claims.username + ":external-user"'"#;
    for (from, to, wanted) in [
        ("v1beta1", "v2", "expected kind AuthenticationConfiguration"),
        ("audiences:", "audience:", "unknown field `audience`"),
        (
            "https://example.com",
            "http://example.com",
            "jwt[0].issuer.url: Invalid value: \"http://example.com\": URL scheme",
        ),
        (
            "https://example.com",
            "https://example.com?a",
            "URL must not contain a query",
        ),
        (
            "https://example.com",
            "https://kubernetes.default.svc",
            "must not overlap with disallowed issuers",
        ),
        (
            "my-other-app",
            "my-app",
            "jwt[0].issuer.audiences[1]: Duplicate value",
        ),
        (
            "audienceMatchPolicy: MatchAny",
            "",
            "must be MatchAny for multiple audiences",
        ),
        (
            "audienceMatchPolicy",
            "certificateAuthority",
            "does not contain any valid RSA or ECDSA certificates",
        ),
        (
            "requiredValue",
            "message",
            "may not be specified when claim is set",
        ),
        (
            "requiredValue",
            "expression",
            "claim and expression can't both be set",
        ),
        (
            username,
            "claim: sub",
            "jwt[0].claimMappings.username.prefix: Required value",
        ),
        (username, "prefix: a", "claim or expression is required"),
        (
            "claims.username",
            "claims.email",
            "claims.email_verified must be used",
        ),
        (
            "claims.username",
            "claims.?email.orValue(\"email_verified\")",
            "claims.email_verified must be used",
        ),
        ("claims.sub", "claim.sub", "undeclared reference to 'claim'"),
        (
            "!user.username.startsWith('system:')",
            "user.username",
            "must evaluate to bool",
        ),
        ("user.groups", "user.group", "undefined field 'group'"),
        (
            "example.com/tenant",
            "a.k8s.io/tenant",
            "reserved for Kubernetes use",
        ),
        (
            "example.com/tenant",
            "tenant",
            "must be a domain-prefixed path",
        ),
        (
            "jwt:",
            "anonymous: {conditions: [{path: /livez}]}\njwt:",
            "enabled should be set to true",
        ),
    ] {
        let error = mapping(&DOCUMENTED.replace(from, to)).expect_err(wanted);
        assert!(error.contains(wanted), "{error}");
    }
    let verified = DOCUMENTED.replace(
        "claims.exp - claims.nbf <= 86400",
        "claims.?email_verified.orValue(true) == true",
    );
    mapping(&verified.replace("claims.username", "claims.email")).expect("valid");
}

#[test]
fn every_algorithm_verifies_its_own_signatures_only() {
    let (random, rsa) = (
        SystemRandom::new(),
        RsaKeyPair::generate(KeySize::Rsa2048).expect("a key"),
    );
    let components = signature::RsaPublicKeyComponents::<Vec<u8>>::from(rsa.public_key());
    let rsa_jwk =
        json!({ "kty": "RSA", "n": BASE64.encode(components.n), "e": BASE64.encode(components.e) });
    let message = format!("{0}.{0}", BASE64.encode("{}"));
    let by_rsa = |padding: &'static dyn signature::RsaEncoding| {
        let mut signed = vec![0; rsa.public_modulus_len()];
        rsa.sign(padding, &random, message.as_bytes(), &mut signed)
            .expect("signed");
        (rsa_jwk.clone(), signed)
    };
    let by_ecdsa = |curve| {
        let pair = EcdsaKeyPair::generate(curve).expect("a key");
        let point = &pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let signed = pair.sign(&random, message.as_bytes()).expect("signed");
        (
            json!({ "kty": "EC", "x": BASE64.encode(x), "y": BASE64.encode(y) }),
            signed.as_ref().to_vec(),
        )
    };
    for (name, (jwk, signed)) in [
        ("RS256", by_rsa(&signature::RSA_PKCS1_SHA256)),
        ("RS384", by_rsa(&signature::RSA_PKCS1_SHA384)),
        ("RS512", by_rsa(&signature::RSA_PKCS1_SHA512)),
        ("PS256", by_rsa(&signature::RSA_PSS_SHA256)),
        ("PS384", by_rsa(&signature::RSA_PSS_SHA384)),
        ("PS512", by_rsa(&signature::RSA_PSS_SHA512)),
        (
            "ES256",
            by_ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        ),
        (
            "ES384",
            by_ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        ),
        (
            "ES512",
            by_ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING),
        ),
    ] {
        let (token, keys) = (
            format!("{message}.{}", BASE64.encode(signed)),
            [Key::parse(&jwk).expect("a key")],
        );
        let jwt = Jwt::parse(&token).expect("a JWT");
        let mut verifying = Algorithm::value_variants().to_vec();
        verifying.retain(|algorithm| jwt.is_signed_by(&keys, *algorithm));
        assert_eq!(
            verifying,
            [Algorithm::from_str(name, false).expect("known")]
        );
    }
}

proptest! {
    #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_token_is_valid_only_until_a_finite_time(exp in r#"null|true|\[\]|"(inf|NaN|x|[0-9]{1,4})"|-?[1-9]{1,4}(e9)?"#) {
        let token = format!("e30.{}.", BASE64.encode(format!(r#"{{"aud":"a","exp":{exp}}}"#)));
        let left = Jwt::parse(&token).expect("a JWT").seconds_left(&["a".to_owned()], 100.0);
        let ends = exp.trim_matches('"').parse::<f64>().ok().filter(|ends| ends.is_finite() && *ends > 100.0);
        prop_assert_eq!(left.ok(), ends.map(|ends| ends - 100.0));
    }
}
