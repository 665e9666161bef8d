//! Seeded combinations of protections, as Ingresses and as nginx's configuration.
//!
//! The configuration departs from that of ingress-nginx only where the manual says that the gateway
//! is stricter. A comment marks each such place.

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::super::site::ingress;
use super::*;

/// An annotation, its chance in tenths, and its values.
type Choice = (&'static str, u32, &'static [&'static str]);

const OF_EACH_INGRESS: [Choice; 10] = [
    ("auth-type", 4, &["basic"]),
    (
        "auth-url",
        4,
        &[
            "http://sso/check",
            "http://sso/check",
            "https://$host/oauth2/auth",
        ],
    ),
    ("auth-signin", 5, &["https://login.test/?rd=$host"]),
    (
        "auth-response-headers",
        7,
        &["Remote-User", "Remote-User,Authorization"],
    ),
    ("satisfy", 5, &["any", "any", "all"]),
    ("whitelist-source-range", 3, &["127.0.0.1", "192.0.2.0/24"]),
    ("denylist-source-range", 1, &["127.0.0.0/8", "192.0.2.0/24"]),
    ("temporal-redirect", 1, &["https://new.test$request_uri"]),
    ("ssl-redirect", 3, &["false"]),
    ("force-ssl-redirect", 1, &["true"]),
];
const OF_THE_HOST: [Choice; 2] = [
    ("app-root", 1, &["/app"]),
    (
        "server-snippet",
        1,
        &[
            "if ($scheme != https) { return 307 https://$host$request_uri; }",
            "gzip off;",
            "location /admin/x {}",
        ],
    ),
];
const OF_CERTIFICATES: [Choice; 6] = [
    ("auth-tls-secret", 10, &AUTHORITIES),
    (
        "auth-tls-verify-client",
        7,
        &[
            "on",
            "optional",
            "optional",
            "optional_no_ca",
            "optional_no_ca",
            "off",
        ],
    ),
    ("auth-tls-verify-depth", 3, &["1", "2"]),
    ("auth-tls-match-cn", 2, &["CN=(ann|deep)"]),
    ("auth-tls-error-page", 2, &["https://help.test/"]),
    ("auth-tls-pass-certificate-to-upstream", 5, &["true"]),
];
/// Each has the certificates of the file before its dot, and the revocation list after it.
pub const AUTHORITIES: [&str; 6] = ["ca", "ca", "ca.ca", "ca.stale", "mixed", "ann"];
const DIRECTIVES: [&str; 13] = [
    "proxy_set_header X-User $remote_user;",
    "proxy_set_header X-Role guest;",
    "proxy_set_header X-Role '';",
    "proxy_set_header X-Subject $ssl_client_s_dn;",
    "proxy_set_header X-Certificate $ssl_client_escaped_cert;",
    "proxy_set_header Authorization $http_authorization;",
    "proxy_set_header X-Forwarded-Proto https;",
    "proxy_set_header X-Origin \"$scheme://$host $remote_addr\";",
    "add_header X-Frame-Options DENY; proxy_read_timeout 30;",
    "if ($scheme = 'http') { rewrite ^/(.*)$ https://new.test/$1 permanent; }",
    "if ($host != $server_name) { add_header X-Other 1; }",
    "if ($host = www.test) { return 301 https://new.test$request_uri; }",
    "if ($cookie_session = banned) { return 403; }",
];
/// What ingress-nginx gives every backend. It also passes on a client's own `ssl-client-` headers
/// where it sets none.
const USUAL: &str = "proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr; proxy_set_header Proxy '';
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Scheme $scheme;
    proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Port $port; proxy_set_header Connection '';
    proxy_set_header ssl-client-subject-dn $ssl_client_s_dn; proxy_set_header ssl-client-issuer-dn $ssl_client_i_dn;";
/// The gateway tells only a user whose password it has checked, and nginx whatever name the client
/// gives.
pub const MAPS: &str = "map $scheme $port { http 80; https 443; } map $http_authorization $checked_user { 'Basic YW5uOnNlY3JldA==' ann; }";

type Annotations = BTreeMap<&'static str, String>;

/// Each Ingress has one path, and a Service of its own. The first is the oldest.
#[derive(Debug)]
pub struct Host {
    pub name: String,
    ingresses: Vec<(&'static str, Annotations)>,
    tls: Value,
}

fn choose(choices: &[Choice], random: &mut StdRng) -> Annotations {
    let chosen = Vec::from_iter(
        choices
            .iter()
            .filter(|(_, tenths, _)| random.random_ratio(*tenths, 10)),
    );
    chosen
        .iter()
        .map(|(name, _, values)| (*name, (*values.choose(random).expect("some")).to_owned()))
        .collect()
}

impl Host {
    pub fn new(number: usize, random: &mut StdRng) -> Host {
        let mut ingresses = Vec::new();
        for path in ["/", "/admin"] {
            let mut annotations = choose(&OF_EACH_INGRESS, random);
            annotations.extend(
                annotations
                    .contains_key("auth-type")
                    .then(|| ("auth-secret", "users".to_owned())),
            );
            let count = random.random_range(0..4);
            annotations.insert(
                "configuration-snippet",
                DIRECTIVES.sample(random, count).copied().collect(),
            );
            ingresses.push((path, annotations));
        }
        ingresses[0].1.extend(choose(&OF_THE_HOST, random));
        if random.random_ratio(2, 5) {
            ingresses[0].1.extend(choose(&OF_CERTIFICATES, random));
        }
        ingresses.extend(
            random
                .random_ratio(4, 5)
                .then(|| ("/oauth2", Annotations::new())),
        );
        let name = format!("h{number}.test");
        let entries = [
            json!([]),
            json!([]),
            json!([{ "hosts": [name] }]),
            json!([{ "hosts": [name], "secretName": "tls" }]),
        ];
        Host {
            tls: entries.choose(random).expect("some").clone(),
            name,
            ingresses,
        }
    }

    pub fn services(&self) -> impl Iterator<Item = String> {
        (0..self.ingresses.len()).map(|number| format!("{}-{number}", self.name))
    }

    pub fn ingresses(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for ((path, annotations), service) in self.ingresses.iter().zip(self.services()) {
            let annotations = annotations
                .iter()
                .map(|(name, value)| (format!("nginx/{name}"), value.as_str()))
                .collect();
            all.push(ingress(
                &self.name,
                all.len(),
                &annotations,
                &[format!("ImplementationSpecific {path} {service}")],
            ));
        }
        all[0]["spec"]["tls"] = self.tls.clone();
        all
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.ingresses[0].1.get(name).map(String::as_str)
    }

    fn verification(&self) -> &str {
        self.get("auth-tls-secret").map_or("off", |_| {
            self.get("auth-tls-verify-client").unwrap_or("on")
        })
    }

    /// Returns its `server` block. `addresses` has those of the Services, and nginx's own as `http`
    /// and `https`.
    pub fn server(&self, addresses: &HashMap<String, SocketAddr>) -> String {
        let (Host { name, .. }, http, https) = (self, addresses["http"], addresses["https"]);
        let mut text = format!("server {{ listen {http}; listen {https} ssl; server_name {name};");
        if let Some(secret) = self.get("auth-tls-secret") {
            let (ca, list) = secret
                .split_once('.')
                .map_or((secret, String::new()), |(ca, list)| {
                    (ca, format!("ssl_crl {list}.crl;"))
                });
            text += &format!(
                "ssl_client_certificate {ca}.crt; {list} ssl_verify_client {};",
                self.verification()
            );
        }
        // Where certificates are required, plain HTTP is redirected and not served.
        let exempt = if self.verification() == "on" {
            "|^http "
        } else {
            ""
        };
        for (name, directives) in [
            (
                "auth-tls-match-cn",
                &*format!(
                    "set $subject '$scheme $ssl_client_s_dn'; if ($subject !~ '@{exempt}') {{ return 403; }}"
                ),
            ),
            ("auth-tls-verify-depth", "ssl_verify_depth @;"),
            ("auth-tls-error-page", "error_page 495 496 = @;"),
            ("server-snippet", "@"),
            (
                "app-root",
                "if ($uri = /) { return 302 $scheme://$http_host@; }",
            ),
        ] {
            text.extend(self.get(name).map(|value| directives.replace('@', value)));
        }
        for (name, server) in [
            ("sso", format!("http://{}/check", addresses["sso"])),
            ("own", format!("https://{https}/oauth2/auth")),
        ] {
            text += &format!(
                "location = /_{name} {{ internal; proxy_set_header X-Original-URL $request_uri; proxy_set_header Host $host;
                proxy_ssl_server_name on; proxy_ssl_name $host; proxy_ssl_session_reuse off; proxy_pass {server}; }}"
            );
        }
        for ((path, annotations), service) in self.ingresses.iter().zip(self.services()) {
            text += &format!(
                "location {path} {{ {} proxy_pass http://{}; }}\n",
                self.location(annotations),
                addresses[&service]
            );
        }
        text + "location @signin { return 302 https://login.test/?rd=$host; } }\n"
    }

    fn location(&self, annotations: &Annotations) -> String {
        let (mut text, get) = (USUAL.to_owned(), |name| {
            annotations.get(name).map(String::as_str)
        });
        let verified = if self.verification() == "off" {
            "''"
        } else {
            "$ssl_client_verify"
        };
        let passed = self
            .get("auth-tls-pass-certificate-to-upstream")
            .map_or("''", |_| "$ssl_client_escaped_cert");
        text += &format!(
            "proxy_set_header ssl-client-verify {verified}; proxy_set_header ssl-client-cert {passed};"
        );
        if let Some(url) = get("auth-url") {
            text += if url.contains("$host") {
                "auth_request /_own;"
            } else {
                "auth_request /_sso;"
            };
            text.extend(get("auth-signin").map(|_| "error_page 401 = @signin;"));
            for name in get("auth-response-headers")
                .into_iter()
                .flat_map(|list| list.split(','))
            {
                let variable = name.to_lowercase().replace('-', "_");
                text += &format!(
                    "auth_request_set $given_{variable} $upstream_http_{variable}; proxy_set_header {name} $given_{variable};"
                );
            }
        }
        // No credentials make up for a denied address.
        let satisfy = if get("denylist-source-range") == Some("127.0.0.0/8") {
            ""
        } else {
            "satisfy @;"
        };
        for (name, directives) in [
            ("denylist-source-range", "deny @;"),
            ("whitelist-source-range", "allow @; deny all;"),
            (
                "auth-type",
                "auth_basic shop; auth_basic_user_file users; proxy_set_header Authorization '';",
            ),
            ("configuration-snippet", "@"),
            ("satisfy", satisfy),
            ("temporal-redirect", "return 302 @;"),
        ] {
            text.extend(get(name).map(|value| directives.replace('@', value)));
        }
        // ingress-nginx does this in Lua, which runs after the directives above.
        let has_tls = self.tls != json!([]) && get("ssl-redirect").is_none();
        if has_tls || get("force-ssl-redirect").is_some() || self.verification() == "on" {
            text += "if ($scheme = http) { return 308 https://$host$request_uri; }";
        }
        text.replace(
            "$remote_user",
            get("auth-type").map_or("''", |_| "$checked_user"),
        )
    }
}
