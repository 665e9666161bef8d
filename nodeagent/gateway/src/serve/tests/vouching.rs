//! Where the gateway is stricter than nginx about who speaks for a client.

use super::site::{Site, ingress, objects, with_route};
use super::*;

const SIGNED_ON: (&str, &str) = ("cookie", "session=ok");

/// Returns those of the headers that reach the backend as a client has sent them.
async fn passed<'a>(site: &Site, host: &str, path: &str, names: &[&'a str]) -> Vec<&'a str> {
    let headers = Vec::from_iter(
        names
            .iter()
            .map(|name| (*name, "eve"))
            .chain([("host", host), SIGNED_ON]),
    );
    let got = site.send(&format!("GET {path}"), &headers).await;
    assert_eq!(got.status, 200, "{host}{path}");
    names
        .iter()
        .copied()
        .filter(|name| got.seen()["headers"][name].to_string().contains("eve"))
        .collect()
}

#[tokio::test]
async fn what_one_rule_vouches_for_reaches_its_service_by_no_other() {
    let snippet = |text: &str| json!({ "nginx/configuration-snippet": text });
    let mut vouching =
        snippet("proxy_set_header X-User $remote_user; proxy_set_header X-Role guest;");
    vouching["nginx/auth-url"] = "http://sso/".into();
    vouching["nginx/auth-response-headers"] = "Remote-User, Authorization".into();
    let ingresses = [
        ingress(
            "admin.test",
            0,
            &vouching,
            &["Prefix / web", "Prefix /.well-known/acme-challenge web"],
        ),
        ingress(
            "open.test",
            0,
            &Value::Null,
            &["Prefix / web", "Prefix /other other"],
        ),
        ingress(
            "inner.test",
            0,
            &snippet("proxy_set_header X-User $http_x_user;"),
            &["Prefix / web"],
        ),
    ];
    let route = json!([{ "backendRefs": [{ "name": "web", "port": 80 }] }]);
    let site = Site::of("", &with_route(objects(&ingresses), &route)).await;
    let names = [
        "authorization",
        "x_role",
        "x-user",
        "x.user",
        "remote-user",
        "remote_user",
    ];
    for (host, path, count) in [
        ("admin.test", "/", 0),
        ("admin.test", "/.well-known/acme-challenge/a", 1),
        ("open.test", "/", 2),
        ("app.test", "/", 2),
        ("inner.test", "/", 3),
        ("open.test", "/other", 6),
    ] {
        assert_eq!(
            passed(&site, host, path, &names).await,
            names[..count],
            "{host}{path}"
        );
    }
}

#[tokio::test]
async fn a_filter_replaces_every_spelling_of_a_header() {
    let modifier = json!({ "set": [{ "name": "x-role", "value": "guest" }], "remove": ["x-user"] });
    let filters = json!([{ "type": "RequestHeaderModifier", "requestHeaderModifier": modifier }]);
    let site = Site::with_rules(
        json!([{ "filters": filters, "backendRefs": [{ "name": "web", "port": 80 }] }]),
    )
    .await;
    assert_eq!(
        passed(&site, "app.test", "/", &["x_other", "x_role", "x.user"]).await,
        ["x_other"]
    );
}

#[tokio::test]
async fn a_trusted_proxy_passes_on_only_what_such_a_proxy_sets() {
    let site = Site::of(
        "--trusted-proxies=127.0.0.1/32",
        &objects(&[ingress("app.test", 0, &Value::Null, &["Prefix / web"])]),
    )
    .await;
    let names = [
        "x-forwarded-host",
        "x_forwarded_for",
        "x_real_ip",
        "x-forwarded-scheme",
        "x-original-forwarded-for",
        "ssl-client-verify",
    ];
    assert_eq!(
        passed(&site, "app.test", "/", &names).await,
        ["x-forwarded-host"]
    );
}

#[tokio::test]
async fn a_sign_on_that_comes_back_to_a_gateway_falls_to_no_wildcard_or_default() {
    for (host, path, status) in [
        ("sso.test", "/", 200),
        ("*.test", "/check", 200),
        ("*.test", "/", 500),
        ("", "/", 500),
    ] {
        let protected = ingress(
            "app.test",
            0,
            &json!({ "nginx/auth-url": "http://sso.test/check" }),
            &["Prefix / web"],
        );
        let site = Site::of(
            "",
            &objects(&[
                protected,
                ingress(host, 1, &Value::Null, &[format!("Prefix {path} pages")]),
            ]),
        )
        .await;
        for backend in site.server.routes.load().sign_on.values() {
            backend.set(Default::default(), [site.address(false)], "");
        }
        assert_eq!(
            site.send("GET /", &[SIGNED_ON]).await.status,
            status,
            "{host}{path}"
        );
    }
}

#[tokio::test]
async fn a_client_does_not_choose_the_page_that_signs_it_on() {
    let site = Site::with(json!({ "nginx/auth-url": "http://sso/check/$http_x_token" })).await;
    for (token, status) in [("a", 200), ("../health", 400), ("%2e%2e%2fhealth", 400)] {
        assert_eq!(
            site.send("GET /", &[SIGNED_ON, ("x-token", token)])
                .await
                .status,
            status,
            "{token}"
        );
    }
}

#[tokio::test]
async fn a_snippet_does_not_start_the_count_of_hops_anew() {
    let site =
        Site::with(json!({ "nginx/configuration-snippet": "proxy_set_header X-Keelson-Hops 0;" }))
            .await;
    let by_name = backend::Transport::new(
        Default::default(),
        backend::Way::Named("app.test".into()),
        None,
    );
    site.backend("web")
        .set_by(by_name, [site.address(false)], "");
    assert_eq!(site.send("GET /", &[]).await.status, 508);
}
