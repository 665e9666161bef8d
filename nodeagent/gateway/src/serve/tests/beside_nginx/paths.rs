//! Which rule takes a request, and the URL that its backend gets. What ingress-nginx does in Lua is
//! not here: affinity and canaries.

use std::fmt::Write as _;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::super::site::{Got, Site, exchange, ingress, objects, request};
use super::*;

const HOSTS: usize = 200;
const REQUESTS: usize = 25;
/// With a slash at its end, a path of the other two types means what Kubernetes says, and not what
/// nginx makes of it.
const PLAIN: [&str; 6] = ["/", "/a", "/ab", "/a/b", "/B", "/b/a"];
const SPECIFIC: [&str; 8] = [
    "/a/",
    "/b/",
    "/a(/|$)(.*)",
    "/(a|b)/(.+)",
    "/b/?(.*)",
    "/[ab]+$",
    "/(.*)",
    "/a/(x|y)?(.*)",
];
const ANNOTATIONS: [(&str, &[&str]); 12] = [
    ("use-regex", &["true"]),
    (
        "rewrite-target",
        &[
            "/",
            "/$1",
            "/$2",
            "/new/$2",
            "/a",
            "/fixed?from=a",
            "/bare?",
        ],
    ),
    ("app-root", &["/app", "/a/b"]),
    (
        "permanent-redirect",
        &["https://new.test/", "https://new.test$request_uri"],
    ),
    ("whitelist-source-range", &["127.0.0.1", "192.0.2.0/24"]),
    ("denylist-source-range", &["127.0.0.0/8", "192.0.2.0/24"]),
    ("auth-type", &["basic"]),
    ("auth-url", &["http://sso/check"]),
    ("enable-cors", &["true"]),
    ("proxy-body-size", &["4"]),
    ("upstream-vhost", &["inner.test"]),
    ("limit-rpm", &["1"]),
];
const SEGMENTS: [&str; 14] = [
    "a", "a", "b", "b", "A", "B", "ab", "abc", "x", "", "%61", "caf%E9", "a%20b", "a+b%3F",
];

struct Location {
    path: &'static str,
    kind: &'static str,
    service: String,
    /// The number of the location's Ingress.
    number: usize,
    annotations: BTreeMap<&'static str, &'static str>,
}

impl Location {
    fn is_rewritten(&self) -> bool {
        self.annotations
            .get("rewrite-target")
            .is_some_and(|target| *target != self.path)
    }

    fn has_regex(&self) -> bool {
        self.is_rewritten() || self.annotations.contains_key("use-regex")
    }

    fn block(&self, host: &str, addresses: &HashMap<String, SocketAddr>) -> String {
        let (mut block, get) = (String::new(), |name| self.annotations.get(name).copied());
        let mut add = |name, directives: &str| {
            get(name)
                .into_iter()
                .for_each(|it| block += &directives.replace('@', it))
        };
        add("denylist-source-range", "deny @;");
        add("whitelist-source-range", "allow @; deny all;");
        add(
            "enable-cors",
            "add_header Access-Control-Allow-Origin * always; if ($request_method = OPTIONS) { return 204; }",
        );
        add(
            "auth-url",
            "auth_request /_auth; auth_request_set $user $upstream_http_remote_user; proxy_set_header Remote-User $user;",
        );
        add(
            "auth-type",
            "auth_basic shop; auth_basic_user_file users; proxy_set_header Authorization '';",
        );
        add(
            "limit-rpm",
            &format!("limit_req zone={host}-{} burst=5 nodelay;", self.number),
        );
        add("proxy-body-size", "client_max_body_size @;");
        add("permanent-redirect", "return 301 @;");
        add(
            "rewrite-target",
            &if self.is_rewritten() {
                format!("rewrite \"(?i){}\" @ break;", self.path)
            } else {
                String::new()
            },
        );
        let (vhost, backend) = (
            get("upstream-vhost").unwrap_or("$http_host"),
            addresses[&self.service],
        );
        format!("{{ {block} proxy_set_header Host {vhost}; proxy_pass http://{backend}; }}\n")
    }
}

fn locations(random: &mut StdRng) -> Vec<Location> {
    let mut all: Vec<Location> = Vec::new();
    for number in 0..random.random_range(1..4) {
        let chosen =
            Vec::from_iter(ANNOTATIONS.iter().filter(|(name, _)| {
                random.random_ratio(if name.contains("re") { 2 } else { 1 }, 9)
            }));
        let annotations = BTreeMap::from_iter(
            chosen
                .iter()
                .map(|(name, values)| (*name, *values.choose(random).expect("some"))),
        );
        for _ in 0..random.random_range(1..4) {
            let kind = *[
                "Exact",
                "Prefix",
                "ImplementationSpecific",
                "ImplementationSpecific",
            ]
            .choose(random)
            .expect("some");
            let paths: &[&str] = if kind.len() > 6 && random.random() {
                &SPECIFIC
            } else {
                &PLAIN
            };
            let path = *paths.choose(random).expect("some");
            // ingress-nginx takes `/a` and `/a/` for a Prefix `/a`, and of two equal locations only
            // one.
            if all
                .iter()
                .all(|it| it.path.trim_end_matches('/') != path.trim_end_matches('/'))
            {
                all.push(Location {
                    path,
                    kind,
                    service: format!("s{}", all.len()),
                    number,
                    annotations: annotations.clone(),
                });
            }
        }
    }
    all
}

/// Its zones and its `server` block.
fn configuration(
    host: &str,
    port: u16,
    all: &[Location],
    addresses: &HashMap<String, SocketAddr>,
) -> String {
    let mut text = String::new();
    for number in 0..3 {
        _ = writeln!(
            text,
            "limit_req_zone $binary_remote_addr zone={host}-{number}:32k rate=1r/m;"
        );
    }
    _ = writeln!(
        text,
        "server {{ listen 127.0.0.1:{port}; server_name {host}; port_in_redirect off;"
    );
    if let Some(root) = all.iter().find_map(|it| it.annotations.get("app-root")) {
        _ = writeln!(
            text,
            "if ($uri = /) {{ return 302 $scheme://$http_host{root}; }}"
        );
    }
    _ = writeln!(
        text,
        "location = /_auth {{ internal; client_max_body_size 0; proxy_pass_request_body off; proxy_set_header Content-Length '';"
    );
    _ = writeln!(
        text,
        "proxy_set_header X-Original-URL $request_uri; proxy_pass http://{}/check; }}",
        addresses["sso"]
    );
    let mut sorted = Vec::from_iter(all);
    sorted.sort_by_key(|it| std::cmp::Reverse((it.path.len(), it.path)));
    for location in sorted {
        let (path, block) = (location.path, location.block(host, addresses));
        _ = match location.kind {
            _ if all.iter().any(Location::has_regex) => {
                write!(text, "location ~* \"^{path}\" {block}")
            }
            "Exact" => write!(text, "location = \"{path}\" {block}"),
            "Prefix" if path != "/" => write!(
                text,
                "location \"{path}/\" {block} location = \"{path}\" {block}"
            ),
            _ => write!(text, "location \"{path}\" {block}"),
        };
    }
    let has_root = all.iter().any(|it| it.path == "/" && it.kind != "Exact");
    text + if has_root {
        "}\n"
    } else {
        "location / { return 404; } }\n"
    }
}

/// Encodings of the same path are the same, and so are repeated slashes, which nginx merges only
/// when it rewrites.
fn outcome(got: &Got) -> Value {
    let seen = got.seen();
    let uri = seen["uri"].as_str().map(|uri| {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        (
            String::from_iter(percent_encoding::percent_decode_str(path).map(char::from)),
            query.to_owned(),
        )
    });
    let sent = ["host", "authorization", "remote-user"].map(|name| &seen["headers"][name]);
    json!([
        got.status.as_u16(),
        got.header("location"),
        got.header("access-control-allow-origin"),
        seen["service"],
        uri,
        sent
    ])
}

#[tokio::test]
async fn seeded_requests_get_what_nginx_gives_them() {
    let random = &mut seeded();
    let hosts =
        Vec::from_iter((0..HOSTS).map(|number| (format!("h{number}.test"), locations(random))));
    let mut ingresses = Vec::new();
    for (host, own) in hosts.iter().flat_map(|(host, all)| {
        all.chunk_by(|a, b| a.number == b.number)
            .map(move |own| (host, own))
    }) {
        let mut annotations: Value = own[0]
            .annotations
            .iter()
            .map(|(name, value)| (format!("nginx/{name}"), *value))
            .collect();
        for (with, name, value) in [
            ("auth-type", "auth-secret", "users"),
            ("auth-url", "auth-response-headers", "Remote-User"),
        ] {
            if own[0].annotations.contains_key(with) {
                annotations[format!("nginx/{name}")] = value.into();
            }
        }
        let paths = Vec::from_iter(
            own.iter()
                .map(|it| format!("{} {} {}", it.kind, it.path, it.service)),
        );
        ingresses.push(ingress(host, own[0].number, &annotations, &paths));
    }
    let (site, mut addresses) = (Site::of("", &objects(&ingresses)).await, HashMap::new());
    site.trust(None);
    for name in (0..9)
        .map(|number| format!("s{number}"))
        .chain(["sso".to_owned()])
    {
        addresses.insert(name.clone(), site.backends.address(&name, false).await);
    }

    let ((_reserved, address), directory) =
        (reserve_port(), tempfile::tempdir().expect("a directory"));
    let servers = Vec::from_iter(
        hosts
            .iter()
            .map(|(host, all)| configuration(host, address.port(), all, &addresses)),
    );
    let _nginx = Nginx::start(directory.path(), &servers.concat(), &[address]).await;

    let (mut statuses, mut differences) = (BTreeMap::<u16, usize>::new(), Vec::new());
    for ((host, _), server) in hosts.iter().zip(&servers) {
        for _ in 0..REQUESTS {
            let path = Vec::from_iter(
                (0..random.random_range(0..4)).map(|_| *SEGMENTS.choose(random).expect("some")),
            )
            .join("/");
            let method = ["GET", "GET", "POST", "OPTIONS"]
                .choose(random)
                .expect("some");
            let line = format!(
                "{method} /{path}{}",
                ["", "", "?q=%20&r"].choose(random).expect("some")
            );
            let credentials = [
                ("cookie", "session=ok"),
                ("authorization", "Basic YW5uOnNlY3JldA=="),
            ];
            let headers = Vec::from_iter(
                credentials
                    .into_iter()
                    .filter(|_| random.random_ratio(2, 3))
                    .chain([("host", &**host)]),
            );
            let request = || {
                request(&line, &headers).map(|none| {
                    if *method == "POST" {
                        Full::from("12345")
                    } else {
                        none
                    }
                })
            };
            let theirs = exchange(
                Box::new(TcpStream::connect(address).await.expect("nginx listens")),
                request(),
            )
            .await;
            let [ours, expected] = [
                &exchange(site.connect(false).await, request()).await,
                &theirs,
            ]
            .map(outcome);
            *statuses.entry(theirs.status.as_u16()).or_default() += 1;
            if ours != expected {
                differences.push(format!(
                    "{line} {headers:?}\n  ours  {ours}\n  nginx {expected}\n{}",
                    server.split_once("check; }\n").map_or("", |it| it.1)
                ));
                break;
            }
        }
    }
    assert_none_differs(&differences);
    assert_eq!(
        Vec::from_iter(statuses.into_keys()),
        [200, 204, 301, 302, 401, 403, 404, 413, 503]
    );
}
