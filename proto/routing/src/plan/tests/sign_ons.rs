//! An `auth-url` at the Ingress's own host.

use super::closed::{entry, nginx};
use super::*;

/// `/app/admin` has the sign-on, and the Service `web`. Each other Ingress is a namespace, a path
/// and a Service. The host is shared with `sso` and `guest`.
fn is_served(host: &str, url: &str, others: &[&str]) -> bool {
    let with_path = |number: u8, line: &str, annotations: Value| {
        let [namespace, path, service] = Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}")
        };
        let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
        let rule = json!({ "host": host, "http": { "paths": [{ "path": path, "pathType": "Prefix", "backend": backend }] } });
        let body =
            json!({ "metadata": { "annotations": annotations }, "spec": { "rules": [rule] } });
        object::<Ingress>(&format!("{namespace}/i{number}"), 9 - number, body)
    };
    let mut annotations = nginx(&[
        ("auth-url", url),
        ("use-regex", &others.concat().contains('*').to_string()),
    ]);
    annotations[SHARE_HOSTS] = "sso,guest".into();
    let mut all = vec![with_path(0, "n /app/admin web", annotations)];
    all.extend(
        (1..)
            .zip(others)
            .map(|(number, line)| with_path(number, line, json!({ SHARE_HOSTS: "sso,guest" }))),
    );
    let (origin, plan) = (all[0].origin.clone(), plan(&with(all), &Owners::new()));
    let is_closed = entry(&plan, "/app/admin", "")
        .expect("a rule")
        .rule
        .settings
        .closed;
    assert_eq!(
        plan.conflicts.get(&origin).map(|it| it.reason),
        is_closed.then_some("SignOnNotServed")
    );
    !is_closed
}

#[test]
fn only_a_rule_that_is_meant_for_it_takes_a_sign_on() {
    for (path, others, expected) in [
        (
            "/oauth2/auth?a=$host",
            &["n / web", "n /oauth2 proxy"][..],
            true,
        ),
        (
            "/outpost/auth/nginx",
            &["n / web", "n /outpost proxy"],
            true,
        ),
        ("/session/check", &["n / web", "n /session web"], true),
        ("/oauth2/auth", &[], false),
        ("/oauth2/auth", &["n / pages"], false),
        ("/oauth2/auth", &["n /(.*) pages"], false),
        ("/app/oauth2/auth", &["n /app pages"], false),
        ("/shop/oauth2/auth", &["n /shop web"], false),
    ] {
        for (host, authority) in [
            ("a.test", "$host"),
            ("a.test", "a.test"),
            ("*.test", "$host"),
            ("", "$host"),
        ] {
            assert_eq!(
                is_served(host, &format!("https://{authority}{path}"), others),
                expected,
                "{host} {path} {others:?}"
            );
        }
    }
}

#[test]
fn another_tenant_neither_takes_a_sign_on_nor_closes_it_from_outside() {
    for (others, expected) in [
        (&["n / web", "sso /oauth2 proxy"], true),
        (&["n / web", "stranger /oauth2 proxy"], false),
        (&["n /oauth2 proxy", "stranger /oauth2/auth yes"], true),
        (&["n /oauth2 proxy", "guest /oauth2/auth yes"], false),
        (&["sso /oauth2 proxy", "guest /oauth2/auth yes"], false),
    ] {
        assert_eq!(
            is_served("a.test", "https://$host/oauth2/auth", others),
            expected,
            "{others:?}"
        );
    }
}
