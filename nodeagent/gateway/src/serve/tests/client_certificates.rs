//! Certificates as OpenSSL's commands make them.

use std::process::Command;

use keelson_routing::middleware::Authority;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use super::site::{Got, Site, exchange, ingress, objects, request};
use super::*;

const SCRIPT: &str = r#"
    key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1.key"; }
    issue() { # NAME ISSUER EXTENSIONS
        key "$1"
        openssl req -new -key "$1.key" -subj "/O=Shop, Inc./CN=$1" |
            openssl x509 -req -CA "$2.crt" -CAkey "$2.key" -days 1 ${3:+-extfile <(echo "$3")} -out "$1.crt"
        [ "$2" = ca ] || cat "$2.crt" >>"$1.crt"
    }
    # Newer versions of OpenSSL refuse a negative -days.
    expired() { LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) FAKETIME=-2d "$@"; }
    for ca in ca other; do key $ca; openssl req -x509 -key $ca.key -subj /CN=ca -out $ca.crt; done
    client=extendedKeyUsage=clientAuth
    issue ann ca $client; issue old ca; issue revoked ca; expired issue late ca $client; expired issue late-old ca
    issue stranger other $client; issue old-stranger other; issue server ca extendedKeyUsage=serverAuth
    issue middle ca basicConstraints=CA:TRUE; issue deep middle $client; issue forged ann $client
    issue lower middle basicConstraints=CA:TRUE; issue deeper lower $client
    names=subjectAltName=DNS:web.test,URI:spiffe://shop/web
    issue web middle $names; expired issue late-web ca $names; issue stranger-web other $names
    key own; openssl req -x509 -key own.key -subj /CN=own -addext $names -out own.crt
    key pinned; openssl req -x509 -key pinned.key -subj /CN=pinned -addext basicConstraints=critical,CA:FALSE -out pinned.crt
    issue minted pinned $client; issue old-minted pinned; issue sealer ca keyUsage=keyEncipherment; cat ca.crt pinned.crt >mixed.crt
    touch index; printf '[ca]\ndefault_ca=a\n[a]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=1\n' >ca.cnf
    ca() { openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key "$@"; }
    ca -revoke revoked.crt; ca -gencrl -out ca.crl; expired ca -gencrl -out stale.crl
"#;

pub struct Certificates(tempfile::TempDir);

impl Certificates {
    pub fn new() -> Certificates {
        let directory = tempfile::tempdir().expect("a directory");
        let output = Command::new("bash")
            .args(["-ec", SCRIPT])
            .current_dir(&directory)
            .output()
            .expect("bash");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Certificates(directory)
    }

    fn file(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.0.path().join(name)).expect("it was made")
    }

    pub fn directory(&self) -> &std::path::Path {
        self.0.path()
    }

    /// After a dot, the name may have that of a revocation list.
    pub fn authority(&self, name: &str) -> Authority {
        let (name, list) = name.split_once('.').map_or((name, None), |(name, list)| {
            (name, Some(self.file(&format!("{list}.crl"))))
        });
        Authority::load(&self.file(&format!("{name}.crt")), list.as_deref()).expect("a CA")
    }

    pub fn pair(&self, name: &str) -> CertifiedKey {
        let [chain, key] = ["crt", "key"].map(|kind| self.file(&format!("{name}.{kind}")));
        keelson_routing::certificate::load(&chain, &key).expect("a pair")
    }
}

pub async fn present(
    site: &Site,
    pair: CertifiedKey,
    name: &str,
    is_old: bool,
) -> Box<dyn dial::Stream> {
    handshake(site.connect(true).await, Some(pair), name, is_old).await
}

pub async fn handshake(
    stream: Box<dyn dial::Stream>,
    pair: Option<CertifiedKey>,
    name: &str,
    is_old: bool,
) -> Box<dyn dial::Stream> {
    let builder = rustls::ClientConfig::builder_with_provider(keelson_tls::provider());
    let builder = builder
        .with_protocol_versions(&[if is_old { &TLS12 } else { &TLS13 }])
        .expect("a version")
        .dangerous();
    let builder = builder
        .with_custom_certificate_verifier(keelson_process::identity::verifier::any_certificate());
    let connector = tokio_rustls::TlsConnector::from(Arc::new(match pair {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
        None => builder.with_no_client_auth(),
    }));
    match connector
        .connect(name.to_owned().try_into().expect("a name"), stream)
        .await
    {
        Ok(stream) => Box::new(stream),
        Err(_) => Box::new(tokio::io::empty()),
    }
}

async fn get(stream: Box<dyn dial::Stream>) -> Got {
    exchange(
        stream,
        request(
            "GET /",
            &[
                ("ssl_client_verify", "SUCCESS"),
                ("ssl-client-subject-dn", "CN=eve"),
            ],
        ),
    )
    .await
}

async fn site(certificates: &Certificates, mut annotations: Value) -> Site {
    annotations["nginx/auth-tls-secret"] = "shop/ca".into();
    let of_host = |host, annotations| ingress(host, 0, annotations, &["Prefix / web"]);
    let site = Site::of(
        "",
        &objects(&[
            of_host("app.test", &annotations),
            of_host("open.test", &Value::Null),
        ]),
    )
    .await;
    site.trust(Some(certificates.authority("ca")));
    site
}

#[tokio::test]
async fn only_a_valid_certificate_of_the_hosts_ca_gets_in() {
    let certificates = Certificates::new();
    let site = site(
        &certificates,
        json!({ "nginx/ssl-redirect": "false", "nginx/auth-tls-pass-certificate-to-upstream": "true" }),
    )
    .await;
    for (authority, status, clients) in [
        ("mixed", 200, "ann old deep pinned"),
        (
            "mixed",
            400,
            "late late-old stranger old-stranger server forged deeper sealer minted old-minted",
        ),
        ("ann", 400, "ann forged"),
        ("ca.stale", 400, "ann"),
        ("ca.ca", 400, "revoked deep"),
        ("ca.ca", 200, "ann old"),
    ] {
        site.trust(Some(certificates.authority(authority)));
        for (name, is_old) in clients
            .split(' ')
            .flat_map(|name| [(name, true), (name, false)])
        {
            let got = get(present(&site, certificates.pair(name), "app.test", is_old).await).await;
            assert_eq!(got.status, status, "{name}, trusting {authority}");
        }
    }
    let seen = get(present(&site, certificates.pair("ann"), "app.test", false).await)
        .await
        .seen();
    let names = [
        "ssl-client-verify",
        "ssl-client-subject-dn",
        "ssl-client-issuer-dn",
        "ssl_client_verify",
    ];
    assert_eq!(
        names.map(|name| seen["headers"][name].as_str()),
        [
            Some("SUCCESS"),
            Some(r"CN=ann,O=Shop\, Inc."),
            Some("CN=ca"),
            None
        ]
    );
    let passed = percent_encoding::percent_decode_str(
        seen["headers"]["ssl-client-cert"].as_str().expect("passed"),
    );
    assert_eq!(Vec::from_iter(passed), certificates.file("ann.crt"));

    assert_eq!(
        [
            get(site.secure().await).await.status,
            get(site.connect(false).await).await.status
        ],
        [400, 308]
    );
    assert_eq!(
        get(present(&site, certificates.pair("ann"), "open.test", false).await)
            .await
            .status,
        421
    );
    for is_old in [true, false] {
        let stolen = CertifiedKey::new(
            certificates.pair("ann").cert,
            certificates.pair("stranger").key,
        );
        let (mut stream, mut response) =
            (present(&site, stolen, "app.test", is_old).await, Vec::new());
        // Either may see the alert.
        let _ = stream
            .write_all(b"GET / HTTP/1.0\r\nHost: app.test\r\n\r\n")
            .await;
        let _ = stream.read_to_end(&mut response).await;
        assert_eq!(response, b"");
    }
}

#[tokio::test]
async fn a_changed_ca_holds_for_open_connections() {
    let certificates = Certificates::new();
    let site = site(&certificates, json!({})).await;
    let stream = TokioIo::new(present(&site, certificates.pair("ann"), "app.test", false).await);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream)
        .await
        .expect("HTTP");
    tokio::spawn(connection);
    for (authority, status) in [(Some("ca"), 200), (Some("other"), 400), (None, 503)] {
        site.trust(authority.map(|name| certificates.authority(name)));
        sender.ready().await.expect("it is open");
        let response = sender
            .send_request(request("GET /", &[]))
            .await
            .expect("a response");
        assert_eq!(response.status(), status);
        response.collect().await.expect("a body");
    }
}

#[tokio::test]
async fn the_other_annotations_mean_what_they_do_in_nginx() {
    let certificates = Certificates::new();
    for (name, value, client, expected) in [
        ("verify-client", "optional", None, "NONE"),
        ("verify-client", "optional", Some("stranger"), "400"),
        (
            "verify-client",
            "optional_no_ca",
            Some("stranger"),
            "FAILED:unable to verify the first certificate",
        ),
        ("verify-client", "optional_no_ca", Some("late"), "400"),
        ("verify-depth", "2", Some("deeper"), "SUCCESS"),
        ("match-cn", "CN=(ann|bob)", Some("ann"), "SUCCESS"),
        ("match-cn", "CN=(ann|bob)", Some("old"), "403"),
        ("error-page", "https://help.test/", None, "302"),
    ] {
        let site = site(
            &certificates,
            json!({ format!("nginx/auth-tls-{name}"): value }),
        )
        .await;
        let got = match client {
            Some(name) => {
                get(present(&site, certificates.pair(name), "app.test", false).await).await
            }
            None => get(site.secure().await).await,
        };
        let seen = got.seen();
        assert_eq!(
            seen["headers"]["ssl-client-verify"]
                .as_str()
                .unwrap_or(got.status.as_str()),
            expected,
            "{name} {value}"
        );
        assert_ne!(seen["headers"]["ssl-client-subject-dn"], "CN=eve");
    }
}
