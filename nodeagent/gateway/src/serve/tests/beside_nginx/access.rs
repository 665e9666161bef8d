//! Compares with nginx which clients get in, and what the backend is told. The status and all
//! headers that the backend sees must be equal, or else the route must be closed.

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::super::client_certificates::{Certificates, handshake};
use super::super::site::{Got, Site, exchange, objects, request};
use super::protections::{AUTHORITIES, Host, MAPS};
use super::*;

/// One gateway and one nginx serve so many hosts, each of which is one combination.
const HOSTS: usize = 50;
const REQUESTS: usize = 20;
const PATHS: [&str; 6] = [
    "/",
    "/page?a=b",
    "/admin",
    "/admin/x",
    "/%61dmin/y",
    "/oauth2/start",
];
const CLIENTS: [&str; 14] = [
    "ann",
    "old",
    "deep",
    "deeper",
    "revoked",
    "late",
    "stranger",
    "server",
    "forged",
    "sealer",
    "pinned",
    "minted",
    "old-minted",
    "own",
];
const CREDENTIALS: [(&str, &[&str]); 2] = [
    (
        "cookie",
        &[
            "session=ok",
            "session=ok",
            "session=ok",
            "session=banned",
            "session=odd",
        ],
    ),
    // These are ann's password, a wrong one of admin, and a token that the sign-on server takes.
    (
        "authorization",
        &[
            "Basic YW5uOnNlY3JldA==",
            "Basic YW5uOnNlY3JldA==",
            "Basic YWRtaW46eA==",
            "Bearer ok",
        ],
    ),
];
const FORGED: [&str; 14] = [
    "remote-user",
    "x-user",
    "x-role",
    "x-subject",
    "x-certificate",
    "ssl-client-verify",
    "ssl-client-subject-dn",
    "ssl-client-cert",
    "ssl_client_verify",
    "x-forwarded-for",
    "x.forwarded.for",
    "x-forwarded-proto",
    "x-real-ip",
    "proxy",
];

/// nginx repeats OpenSSL's reason after `FAILED`, and leaves `NONE` out in plain HTTP. Encodings of
/// one URL are the same.
fn outcome(got: &Got) -> Value {
    let mut seen = got.seen();
    let verified = seen["headers"]
        .as_object_mut()
        .and_then(|all| all.remove("ssl-client-verify"));
    let verified = verified
        .as_ref()
        .and_then(|it| it.as_str()?.split(':').next())
        .filter(|it| *it != "NONE");
    let location = got
        .header("location")
        .map(|url| percent_encoding::percent_decode_str(url).decode_utf8_lossy());
    json!([
        got.status.as_u16(),
        location,
        seen["service"],
        verified,
        seen["headers"]
    ])
}

fn headers<'a>(host: &'a str, random: &mut StdRng) -> Vec<(&'a str, &'a str)> {
    let mut all = vec![("host", host)];
    for (name, values) in CREDENTIALS {
        all.extend(
            random
                .random_ratio(3, 4)
                .then(|| (name, *values.choose(random).expect("some"))),
        );
    }
    all.extend(
        FORGED
            .into_iter()
            .filter(|_| random.random())
            .map(|name| (name, "eve")),
    );
    all
}

#[derive(Default)]
struct Tally {
    /// How often the gateway has responded with each status.
    statuses: BTreeMap<u16, usize>,
    differences: Vec<String>,
}

async fn compare(certificates: &Certificates, random: &mut StdRng, tally: &mut Tally) {
    let hosts = Vec::from_iter((0..HOSTS).map(|number| Host::new(number, random)));
    let site = Site::of(
        "",
        &objects(&Vec::from_iter(hosts.iter().flat_map(Host::ingresses))),
    )
    .await;
    let authorities =
        HashMap::from(AUTHORITIES.map(|name| (name, Arc::new(certificates.authority(name)))));
    site.trust_by_name(|secret| authorities.get(secret).cloned());
    let [(_plain, http), (_secure, https)] = [reserve_port(), reserve_port()];
    let mut addresses = HashMap::from([("http".to_owned(), http), ("https".to_owned(), https)]);
    for name in hosts
        .iter()
        .flat_map(Host::services)
        .chain(["sso".to_owned()])
    {
        addresses.insert(name.clone(), site.backends.address(&name, false).await);
    }
    let frame = format!(
        "{MAPS} proxy_headers_hash_bucket_size 128; ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate own.crt; ssl_certificate_key own.key;
        server {{ listen {http}; listen {https} ssl; }}"
    );
    let servers = String::from_iter(hosts.iter().map(|host| host.server(&addresses)));
    let _nginx = Nginx::start(
        certificates.directory(),
        &(frame + &servers),
        &[http, https],
    )
    .await;

    for host in &hosts {
        for _ in 0..REQUESTS {
            let (line, headers) = (
                format!("GET {}", PATHS.choose(random).expect("some")),
                headers(&host.name, random),
            );
            let (tls, is_old) = (random.random_ratio(3, 4), random.random());
            let client = *[
                None,
                Some(&"ann"),
                CLIENTS.choose(random),
                CLIENTS.choose(random),
            ]
            .choose(random)
            .expect("some");
            let send = async |address| {
                let socket = TcpStream::connect(address).await.expect("it listens");
                // The request would else wait for a delayed acknowledgement of the handshake.
                socket.set_nodelay(true).expect("an option");
                let mut stream: Box<dyn dial::Stream> = Box::new(socket);
                if tls {
                    stream = handshake(
                        stream,
                        client.map(|name| certificates.pair(name)),
                        &host.name,
                        is_old,
                    )
                    .await;
                }
                exchange(stream, request(&line, &headers)).await
            };
            let got = send(site.address(tls)).await;
            *tally.statuses.entry(got.status.as_u16()).or_default() += 1;
            if String::from_utf8_lossy(&got.body).contains(failure::MISCONFIGURED.why) {
                continue;
            }
            let [ours, expected] = [&got, &send(if tls { https } else { http }).await].map(outcome);
            if ours != expected {
                tally.differences.push(format!(
                    "{line}, TLS {tls}, {client:?}, {headers:?}\n  ours  {ours}\n  nginx {expected}\n  {host:?}"
                ));
                break;
            }
        }
    }
}

fn compare_combinations(count: usize) {
    let (certificates, mut random, mut tally) = (Certificates::new(), seeded(), Tally::default());
    for _ in 0..count / HOSTS {
        // The backends and their connections end with their runtime.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(compare(&certificates, &mut random, &mut tally));
    }
    assert_none_differs(&tally.differences);
    let statuses = tally.statuses;
    println!("{statuses:?}");
    assert!(
        [200, 302, 308, 400, 401, 403, 500, 503]
            .iter()
            .all(|status| statuses.contains_key(status))
    );
    assert!(
        statuses[&503] < count * REQUESTS / 3,
        "a gateway that closes everything would pass too"
    );
}

#[test]
fn fifty_combinations_let_in_whom_nginx_lets_in() {
    compare_combinations(50);
}

#[test]
fn a_thousand_combinations_let_in_whom_nginx_lets_in() {
    compare_combinations(1000);
}
