//! What cannot be served still takes its requests, and what ingress-nginx does for a whole host.

use proptest::prelude::*;

use super::*;
use crate::table::Entry;
use crate::unsupported::NGINX;

pub(super) fn entry<'a>(plan: &'a Plan, path: &str, header: &str) -> Option<&'a Entry> {
    let request = http::Request::get(format!("http://a.test{path}")).header("x-team", header);
    let (request, ()) = request.body(()).expect("a request").into_parts();
    plan.table.frontends[&Site {
        address: None,
        port: 80,
    }]
        .route("a.test", path, &request)
}

/// The Service that a client without a password and outside the allowed ranges reaches.
fn reached(plan: &Plan, path: &str, header: &str) -> Option<String> {
    let Entry {
        rule, middleware, ..
    } = entry(plan, path, header)?;
    if middleware
        .as_ref()
        .is_some_and(|it| it.sign_on.is_some() || it.client_auth.is_some())
    {
        return None;
    }
    let settings = &rule.settings;
    let is_guarded = settings.basic_auth.is_some()
        || settings.allowed.is_some()
        || settings.filters.redirect.is_some();
    let target = rule
        .backends
        .first()?
        .target
        .as_ref()
        .filter(|_| !settings.closed && !is_guarded)?;
    Some(target.service.to_string())
}

pub(super) fn nginx(pairs: &[(&str, &str)]) -> Value {
    pairs
        .iter()
        .map(|(name, value)| (format!("{NGINX}{name}"), json!(value)))
        .collect()
}

fn beside_an_open_one(annotations: Value, path: &str) -> Plan {
    let open = ingress(
        "n/open",
        9,
        json!({}),
        &[
            ("a.test", "/", "Prefix"),
            ("a.test", "/adm", "ImplementationSpecific"),
        ],
    );
    let guarded = ingress(
        "n/guarded",
        1,
        annotations,
        &[("a.test", path, "ImplementationSpecific")],
    );
    plan(&with(vec![guarded, open]), &Owners::new())
}

fn routes(guarded: &Value) -> Plan {
    let route = |key, age, rule: &Value| {
        object::<Route>(
            key,
            age,
            json!({ "spec": { "parentRefs": [{ "name": "g" }], "hostnames": ["a.test"], "rules": [rule] } }),
        )
    };
    let listeners = json!([{ "name": "http", "protocol": "HTTP", "port": 80 }]);
    let backends = json!([{ "name": "open", "port": 80 }]);
    let open = json!({ "matches": [{ "path": { "value": "/" } }, { "path": { "value": "/admin" } }], "backendRefs": backends });
    let objects = Objects {
        gateway_classes: vec![object(
            "c",
            9,
            json!({ "spec": { "controllerName": CONTROLLER } }),
        )],
        gateways: vec![object(
            "n/g",
            9,
            json!({ "spec": { "gatewayClassName": "c", "listeners": listeners } }),
        )],
        routes: vec![route("n/guarded", 1, guarded), route("n/open", 9, &open)],
        ..Objects::default()
    };
    plan(&objects, &Owners::new())
}

const REQUESTS: [&str; 9] = [
    "/",
    "/admin",
    "/ADMIN/users",
    "/admin/users",
    "/admi",
    "/admins",
    "/api/v1",
    "/x/admin",
    "/a.b",
];
const PATTERNS: [&str; 7] = [
    "/admin",
    "/admin(/|$)(.*)",
    "/admin?",
    "/admin/.*|/api/.*",
    "/.*/admin",
    "/(admin|api)/.*",
    r"/a\.b",
];
/// Each makes a regular expression invalid, or too large.
const BREAKS: [&str; 5] = ["(?!x)", "(", ")", r"\1", "(.{999}){999}"];

fn assert_nothing_opens(before: &Plan, after: &Plan) -> Result<(), TestCaseError> {
    for (path, header) in REQUESTS
        .into_iter()
        .flat_map(|path| [(path, "red"), (path, "blue")])
    {
        let now = reached(after, path, header);
        prop_assert!(
            now.is_none() || now == reached(before, path, header),
            "{path} of {header} reaches {now:?}"
        );
    }
    Ok(())
}

proptest! {
    #[test]
    fn breaking_a_part_of_a_protected_ingress_opens_nothing(
        guard in prop::sample::select(vec![
            vec![("auth-type", "basic"), ("auth-secret", "users")],
            vec![("whitelist-source-range", "192.0.2.0/24")],
            vec![("permanent-redirect", "https://login.test")],
            vec![("auth-url", "http://sso/check"), ("auth-response-headers", "Remote-User")],
            vec![("auth-tls-secret", "ca"), ("auth-tls-verify-client", "on")],
        ]),
        regex in prop::sample::select(vec![("use-regex", "true"), ("rewrite-target", "/$1")]),
        pattern in prop::sample::select(&PATTERNS[..]),
        (part, damage) in (0..4usize, prop::sample::select(&BREAKS[..])),
    ) {
        let (mut pairs, mut path) = ([vec![regex], guard].concat(), pattern.to_owned());
        let before = beside_an_open_one(nginx(&pairs), &path);
        match pairs.get_mut(part) {
            Some((_, value)) => *value = "other/$wrong value",
            None => path += damage,
        }
        assert_nothing_opens(&before, &beside_an_open_one(nginx(&pairs), &path))?;
    }

    #[test]
    fn breaking_a_part_of_a_route_opens_nothing(
        pattern in prop::option::of(prop::sample::select(&PATTERNS[..])),
        has_header: bool,
        (part, damage) in (0..6, prop::sample::select(&BREAKS[..])),
    ) {
        let path = pattern.map_or(json!({ "value": "/admin" }), |it| json!({ "type": "RegularExpression", "value": it }));
        let headers = Vec::from_iter(has_header.then(|| json!({ "name": "x-team", "type": "RegularExpression", "value": "r.d" })));
        let mut rule = json!({ "matches": [{ "path": path, "headers": headers }], "backendRefs": [{ "name": "login", "port": 80 }] });
        let before = routes(&rule);
        match (part, pattern) {
            (0, Some(pattern)) => rule["matches"][0]["path"]["value"] = json!([pattern, damage].concat()),
            (1, _) if has_header => rule["matches"][0]["headers"][0]["value"] = damage.into(),
            (2, _) if has_header => rule["matches"][0]["headers"][0]["name"] = "x team".into(),
            (3, _) => rule["backendRefs"][0]["filters"] = json!([{ "type": "ExtensionRef" }]),
            (4, _) => rule["retry"] = json!({}),
            _ => rule["filters"] = json!([{ "type": "ExternalAuth" }]),
        }
        let after = routes(&rule);
        prop_assert!(after.routes[0].parents[0].1.is_some() && after.gateways[0].listeners[0].attached_routes == 1);
        assert_nothing_opens(&before, &after)?;
    }
}

#[test]
fn a_broken_path_closes_no_more_than_it_may_have_meant() {
    let plan = beside_an_open_one(nginx(&[("use-regex", "true")]), "/admin/(?!health)");
    assert_eq!(
        ["/admin/users", "/shop"].map(|path| reached(&plan, path, "").is_some()),
        [false, true]
    );
}

#[test]
fn with_regular_expressions_a_plain_path_has_no_case_either() {
    let plan = beside_an_open_one(
        nginx(&[
            ("use-regex", "true"),
            ("whitelist-source-range", "192.0.2.1"),
        ]),
        "/admin",
    );
    assert_eq!(reached(&plan, "/ADMIN/users", ""), None);
}

#[test]
fn only_the_first_alternative_of_a_regular_expression_is_anchored() {
    let plan = beside_an_open_one(
        nginx(&[
            ("use-regex", "true"),
            ("whitelist-source-range", "192.0.2.1"),
        ]),
        "/a1|/b1",
    );
    assert_eq!(
        ["/x/a1", "/x/b1"].map(|path| reached(&plan, path, "").is_some()),
        [true, false]
    );
}

#[test]
fn a_line_feed_at_the_end_of_a_path_gets_around_no_regular_expression() {
    let plan = beside_an_open_one(
        nginx(&[
            ("use-regex", "true"),
            ("whitelist-source-range", "192.0.2.1"),
        ]),
        "/edit$",
    );
    let (request, ()) = http::Request::new(()).into_parts();
    let entry = plan.table.frontends[&Site {
        address: None,
        port: 80,
    }]
        .route("a.test", "/edit\n", &request);
    assert!(entry.is_some_and(|it| it.rule.settings.allowed.is_some()));
}

#[test]
fn passthrough_does_not_bypass_the_protection_of_another_path() {
    let (passed, guard) = (
        nginx(&[("ssl-passthrough", "true")]),
        nginx(&[("whitelist-source-range", "192.0.2.1")]),
    );
    for (path, is_passed) in [("/admin", false), ("/.well-known/acme-challenge/t", true)] {
        let passed = ingress("n/passed", 9, passed.clone(), &[("a.test", "/", "Prefix")]);
        let plan = plan(
            &with(vec![
                ingress("n/guarded", 1, guard.clone(), &[("a.test", path, "Exact")]),
                passed,
            ]),
            &Owners::new(),
        );
        let passthrough = plan.table.frontends[&Site {
            address: None,
            port: 443,
        }]
            .passthrough("a.test");
        assert_eq!(
            (passthrough.is_some(), plan.conflicts.is_empty()),
            (is_passed, is_passed),
            "{path}"
        );
    }
}

#[test]
fn a_rule_for_another_controller_closes_all_that_it_would_take_there() {
    for (path, kind, closed, open) in [
        ("/admin", "Prefix", "/Admin.php", "/shop"),
        ("/", "Prefix", "/", ""),
        ("/admin/", "Prefix", "/admin/users", "/admins"),
        ("/admin", "Exact", "/admin", "/admin/users"),
        (
            "/admin/*",
            "ImplementationSpecific",
            "/admin/users",
            "/shop",
        ),
        ("/admin/[0-9]+", "Exact", "/admin/7", "/shop"),
        (
            "/~/admin/.*",
            "ImplementationSpecific",
            "/admin/users",
            "/shop",
        ),
    ] {
        for others in [json!({}), nginx(&[("use-regex", "true")])] {
            let guarded = ingress(
                "n/guarded",
                1,
                json!({ "konghq.com/plugins": "key" }),
                &[("a.test", path, kind)],
            );
            let has_regexes = others != json!({});
            let plan = plan(
                &with(vec![
                    guarded,
                    ingress("n/open", 9, others, &[("a.test", "/", "Prefix")]),
                ]),
                &Owners::new(),
            );
            assert_eq!(reached(&plan, closed, ""), None, "{path} {has_regexes}");
            assert!(
                has_regexes || open.is_empty() || reached(&plan, open, "").is_some(),
                "{path}"
            );
        }
    }
}

#[test]
fn a_closed_rule_goes_before_the_paths_that_its_priority_in_traefik_beats() {
    for (priority, is_open) in [("1", true), ("1000", false)] {
        let annotations = json!({ "traefik.ingress.kubernetes.io/router.middlewares": "login",
            "traefik.ingress.kubernetes.io/router.priority": priority });
        assert_eq!(
            reached(&beside_an_open_one(annotations, "/"), "/admin", "").is_some(),
            is_open
        );
    }
}

#[test]
fn a_snippet_for_the_server_closes_the_whole_host() {
    for (name, is_open) in [("configuration-snippet", true), ("server-snippet", false)] {
        let plan = beside_an_open_one(
            nginx(&[
                (name, "location /private { deny all; }"),
                ("app-root", "/app"),
            ]),
            "/guarded",
        );
        assert_eq!(
            entry(&plan, "/", "").map(|it| it.rule.settings.closed),
            Some(!is_open)
        );
        assert_eq!(
            ["/guarded", "/private"].map(|path| reached(&plan, path, "").is_some()),
            [false, is_open]
        );
        assert_eq!(plan.conflicts.is_empty(), is_open);
    }
}

#[test]
fn paths_beyond_the_limit_do_not_fall_to_another_ingress() {
    let paths = Vec::from_iter((0..5001).map(|number| format!("/p{number}")));
    let rules = Vec::from_iter(paths.iter().map(|path| ("a.test", path.as_str(), "Exact")));
    let open = ingress("n/open", 9, json!({}), &[("a.test", "/", "Prefix")]);
    let plan = plan(
        &with(vec![ingress("n/many", 1, json!({}), &rules), open]),
        &Owners::new(),
    );
    assert_eq!(
        ["/p4999", "/p5000"].map(|path| reached(&plan, path, "").is_some()),
        [true, false]
    );
}

#[test]
fn a_host_with_a_certificate_is_redirected_on_the_paths_of_all_its_ingresses() {
    for tls in [
        json!({ "secretName": "tls", "hosts": ["a.test"] }),
        json!({ "hosts": ["a.test"] }),
        json!({}),
    ] {
        let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
        let spec =
            json!({ "tls": [tls], "defaultBackend": backend, "rules": [{ "host": "a.test" }] });
        let others = [
            ("n/admin", "/admin", json!({})),
            ("n/plain", "/plain", nginx(&[("ssl-redirect", "false")])),
        ];
        let others = others.map(|(key, path, annotations)| {
            ingress(key, 1, annotations, &[("a.test", path, "Prefix")])
        });
        let plan = plan(
            &with([&others[..], &[object("n/web", 9, json!({ "spec": spec }))]].concat()),
            &Owners::new(),
        );
        let redirects = |path| entry(&plan, path, "").is_some_and(|entry| entry.redirects_to_https);
        assert_eq!(
            ["/", "/admin", "/plain"].map(redirects),
            [true, true, false],
            "{tls}"
        );
    }
}

#[test]
fn an_ingress_admits_no_certificate_that_the_oldest_of_its_host_keeps_out() {
    let (ca, only_ann) = (("auth-tls-secret", "ca"), ("auth-tls-match-cn", "CN=ann"));
    for (older, newer, admits_bob) in [
        (vec![ca], vec![ca], Some(true)),
        (vec![ca, only_ann], vec![ca], Some(false)),
        (
            vec![ca, ("auth-tls-verify-client", "optional")],
            vec![ca, only_ann],
            Some(false),
        ),
        (vec![ca], vec![("auth-tls-secret", "other")], None),
    ] {
        let older = ingress("n/older", 9, nginx(&older), &[("a.test", "/", "Prefix")]);
        let plan = plan(
            &with(vec![
                ingress("n/newer", 1, nginx(&newer), &[("a.test", "/new", "Prefix")]),
                older,
            ]),
            &Owners::new(),
        );
        let open = entry(&plan, "/new", "").filter(|it| !it.rule.settings.closed);
        assert_eq!(
            open.and_then(|it| Some(
                it.middleware
                    .as_ref()?
                    .client_auth
                    .as_ref()?
                    .admits("CN=bob")
            )),
            admits_bob
        );
        assert_eq!(plan.conflicts.is_empty(), admits_bob.is_some());
    }
}

#[test]
fn challenges_need_no_password_and_a_path_is_not_rewritten_to_itself() {
    let password = nginx(&[("auth-type", "basic"), ("auth-secret", "users")]);
    let (challenge, other) = ("/.well-known/acme-challenge/token", "/.well-known/");
    assert!(
        reached(
            &beside_an_open_one(password.clone(), challenge),
            challenge,
            ""
        )
        .is_some()
    );
    assert!(reached(&beside_an_open_one(password, other), challenge, "").is_none());
    for (target, is_rewritten) in [("/admin", false), ("/", true)] {
        let plan = beside_an_open_one(nginx(&[("rewrite-target", target)]), "/admin");
        assert_eq!(
            entry(&plan, "/admin/a.js", "").map(|it| it.rule.settings.filters.path.is_some()),
            Some(is_rewritten)
        );
    }
}

#[test]
fn regular_expressions_app_root_and_client_certificates_hold_for_the_host_within_a_namespace() {
    let first = nginx(&[
        ("use-regex", "true"),
        ("app-root", "/app"),
        ("auth-tls-secret", "ca"),
    ]);
    let mut shared = first.clone();
    shared[crate::SHARE_HOSTS] = "*".into();
    for (other, is_affected) in [("n/other", true), ("guest/other", false)] {
        let ingresses = vec![
            ingress(
                "n/first",
                9,
                shared.clone(),
                &[("a.test", "/first", "Prefix")],
            ),
            ingress(
                other,
                1,
                json!({}),
                &[
                    ("a.test", "/other", "Exact"),
                    ("a.test", "/.well-known/acme-challenge/t", "Exact"),
                ],
            ),
        ];
        let plan = plan(&with(ingresses), &Owners::new());
        let needs_certificate = |path| {
            entry(&plan, path, "").map(|it| it.middleware.is_some() && it.redirects_to_https)
        };
        assert_eq!(needs_certificate("/other"), Some(is_affected));
        assert_eq!(needs_certificate("/OTHERS").is_some(), is_affected);
        assert_eq!(
            needs_certificate("/.well-known/acme-challenge/t"),
            Some(false)
        );
        assert!(entry(&plan, "/", "").is_some_and(|it| it.rule.settings.app_root.is_some()));
    }
    let hostless = plan(
        &with(vec![ingress("n/any", 1, first, &[("", "/", "Prefix")])]),
        &Owners::new(),
    );
    assert!(entry(&hostless, "/x", "").is_some_and(|it| it.rule.settings.closed));
    assert_eq!(
        hostless.table.frontends[&Site {
            address: None,
            port: 443
        }]
            .client_authority("a.test"),
        None
    );
}

#[test]
fn a_canary_joins_only_its_own_namespaces_path_and_loses_no_protection() {
    let (canary, guard) = (("canary", "true"), ("whitelist-source-range", "192.0.2.1"));
    for (key, path, of_primary, of_canary, is_merged) in [
        ("n/canary", "/a", vec![], vec![canary], true),
        ("n/canary", "/a", vec![], vec![("canary", "yes")], true),
        ("n/canary", "/a", vec![guard], vec![canary, guard], true),
        ("n/canary", "/a", vec![], vec![canary, guard], false),
        (
            "n/canary",
            "/a",
            vec![],
            vec![canary, ("enable-modsecurity", "true")],
            false,
        ),
        ("n/canary", "/b", vec![], vec![canary], false),
        ("guest/canary", "/a", vec![], vec![canary], false),
    ] {
        let canary = ingress(key, 9, nginx(&of_canary), &[("a.test", path, "Prefix")]);
        let (origin, mut of_primary) = (canary.origin.clone(), nginx(&of_primary));
        of_primary[crate::SHARE_HOSTS] = "*".into();
        let plan = plan(
            &with(vec![
                canary,
                ingress("n/web", 10, of_primary, &[("a.test", "/a", "Prefix")]),
            ]),
            &Owners::new(),
        );
        assert_eq!(
            entry(&plan, "/a", "").map(|it| it.rule.backends.len()),
            Some(1 + usize::from(is_merged)),
            "{of_canary:?}"
        );
        assert_eq!(
            plan.conflicts.get(&origin).map(|it| it.reason),
            (!is_merged).then_some("CanaryNotServed")
        );
        assert!(entry(&plan, "/b", "").is_none());
    }
}

#[test]
fn a_challenges_path_passes_no_connection_around_the_hosts_client_certificates() {
    let guarded = ingress(
        "n/web",
        9,
        nginx(&[("auth-tls-secret", "ca")]),
        &[("a.test", "/", "Prefix")],
    );
    let paths = [("a.test", "/.well-known/acme-challenge/t", "Exact")];
    let passed = ingress("n/solver", 1, nginx(&[("ssl-passthrough", "true")]), &paths);
    let plan = plan(&with(vec![guarded, passed]), &Owners::new());
    assert!(
        plan.table.frontends[&Site {
            address: None,
            port: 443
        }]
            .passthrough("a.test")
            .is_none()
    );
}

#[test]
fn an_alias_of_a_protected_host_falls_to_no_wildcard_of_its_namespace() {
    let (alias, guard) = (
        ("server-alias", "b.example, a.test"),
        ("whitelist-source-range", "192.0.2.1"),
    );
    for (annotations, other, its_host, is_open) in [
        (vec![alias, guard], "n/other", "*.test", false),
        (
            vec![("from-to-www-redirect", "true"), guard],
            "n/other",
            "",
            false,
        ),
        (vec![alias], "n/other", "*.test", true),
        (vec![alias, guard], "n/other", "a.test", true),
        (vec![alias, guard], "stranger/other", "*.test", true),
    ] {
        let aliased = ingress(
            "n/aliased",
            9,
            nginx(&annotations),
            &[("www.a.test", "/", "Prefix")],
        );
        let hostless = ingress("n/hostless", 9, json!({}), &[("", "/other", "Prefix")]);
        let plan = plan(
            &with(vec![
                aliased,
                hostless,
                ingress(other, 1, json!({}), &[(its_host, "/", "Prefix")]),
            ]),
            &Owners::new(),
        );
        assert_eq!(
            reached(&plan, "/", "").is_some(),
            is_open,
            "{annotations:?} {other} {its_host}"
        );
    }
}
