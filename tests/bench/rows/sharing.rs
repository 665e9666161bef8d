//! What audit, encryption at rest and API Priority and Fairness cost, and what a quiet tenant sees
//! beside one that floods.
//!
//! Each measurement has an API server and a store of its own, and nothing else runs. The clients
//! are users under RBAC, because administrators are exempt from fairness.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use keelson_harness::{Failure, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::connection::Server;
use crate::load::{closed_loop, milliseconds, percentile};
use crate::plain::PlainConnection;
use crate::standalone::Standalone;
use crate::table::Table;

const CLIENTS: usize = 32;
/// Every variant is measured so often, in turns, and its median counts.
const ROUNDS: usize = 3;
const FLOODING_CLIENTS: usize = 300;
/// The quiet tenant waits this long between its requests.
const QUIET_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
struct Features {
    audit: bool,
    encryption: bool,
    fairness: bool,
}

const NONE: Features = Features {
    audit: false,
    encryption: false,
    fairness: false,
};
const ALL: Features = Features {
    audit: true,
    encryption: true,
    fairness: true,
};
const VARIANTS: [(&str, Features); 5] = [
    ("all off", NONE),
    (
        "audit",
        Features {
            audit: true,
            ..NONE
        },
    ),
    (
        "encryption",
        Features {
            encryption: true,
            ..NONE
        },
    ),
    (
        "fairness",
        Features {
            fairness: true,
            ..NONE
        },
    ),
    ("all on", ALL),
];

type Request = fn(&str) -> (Method, String, Bytes);
const LOADS: [(&str, Request); 3] = [
    ("GET a Secret", get),
    ("create a Secret", create_secret),
    ("create a pod", create_pod),
];

fn get(namespace: &str) -> (Method, String, Bytes) {
    (
        Method::GET,
        format!("/api/v1/namespaces/{namespace}/secrets/one"),
        Bytes::new(),
    )
}

fn list(namespace: &str) -> (Method, String, Bytes) {
    (
        Method::GET,
        format!("/api/v1/namespaces/{namespace}/configmaps?pretty=true"),
        Bytes::new(),
    )
}

fn post(namespace: &str, resource: &str, object: &Value) -> (Method, String, Bytes) {
    (
        Method::POST,
        format!("/api/v1/namespaces/{namespace}/{resource}"),
        object.to_string().into(),
    )
}

fn create_secret(namespace: &str) -> (Method, String, Bytes) {
    post(
        namespace,
        "secrets",
        &json!({ "metadata": { "generateName": "s-" }, "stringData": { "key": "x".repeat(1000) } }),
    )
}

fn create_pod(namespace: &str) -> (Method, String, Bytes) {
    let container = json!({ "name": "web", "image": "web:1", "ports": [{ "containerPort": 80 }],
        "env": [{ "name": "MODE", "value": "bench" }], "resources": { "requests": { "cpu": "10m", "memory": "16Mi" } } });
    let metadata = json!({ "generateName": "p-", "labels": { "app": "web" } });
    post(
        namespace,
        "pods",
        &json!({ "metadata": metadata, "spec": { "containers": [container] } }),
    )
}

pub async fn measure(seconds: u64, table: &mut Table) -> Result<()> {
    let mut rates = VARIANTS.map(|_| LOADS.map(|_| Vec::new()));
    for round in 1..=ROUNDS {
        println!("round {round} of {ROUNDS}");
        for ((_, features), rates) in VARIANTS.iter().zip(&mut rates) {
            let server = start(*features).await?;
            let user = tenant(&server, "team").await?;
            for ((_, request), rates) in LOADS.iter().zip(rates) {
                let request = request("team");
                rates.push(
                    closed_loop(&user, CLIENTS, seconds, move |_, _| request.clone())
                        .await?
                        .per_second,
                );
            }
        }
    }
    rates
        .iter_mut()
        .flatten()
        .for_each(|rates| rates.sort_by(f64::total_cmp));
    for (index, (load, _)) in LOADS.iter().enumerate() {
        for ((variant, _), own) in VARIANTS.iter().zip(&rates) {
            let (own, without) = (&own[index], rates[0][index][ROUNDS / 2]);
            let (median, least, most) = (own[ROUNDS / 2], own[0], own[ROUNDS - 1]);
            let change = (median / without - 1.0) * 100.0;
            table.add(
                format!("{load}, {variant}"),
                format!("{median:.0}/s ({least:.0} to {most:.0}), {change:+.1} %"),
            );
        }
    }
    for (variant, features) in [
        ("fairness on", ALL),
        (
            "fairness off",
            Features {
                fairness: false,
                ..ALL
            },
        ),
    ] {
        beside_a_flood(variant, features, seconds, table).await?;
    }
    Ok(())
}

async fn start(features: Features) -> Result<Standalone> {
    Standalone::start(|directory: &Path| {
        let mut flags = vec![format!("--enable-priority-and-fairness={}", features.fairness)];
        if features.audit {
            flags.push(format!("--audit-log-path={}", directory.join("audit.log").display()));
        }
        if features.encryption {
            let keys = json!([{ "name": "key", "secret": format!("{}=", "A".repeat(43)) }]);
            let secrets = json!({ "resources": ["secrets"], "providers": [{ "aesgcm": { "keys": keys } }] });
            let configuration =
                json!({ "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [secrets] });
            let file = directory.join("encryption.yaml");
            std::fs::write(&file, configuration.to_string())?;
            flags.push(format!("--encryption-provider-config={}", file.display()));
        }
        Ok(flags)
    })
    .await
}

/// A namespace, and a user of the same name who administers it.
async fn tenant(server: &Standalone, name: &str) -> Result<Server> {
    let mut admin = server.as_user("admin", "system:masters")?.connect().await?;
    let named = |name: &str| json!({ "metadata": { "name": name } }).to_string();
    admin
        .call(Method::POST, "/api/v1/namespaces", named(name))
        .await?;
    admin
        .call(
            Method::POST,
            &format!("/api/v1/namespaces/{name}/serviceaccounts"),
            named("default"),
        )
        .await?;
    admin
        .call(
            Method::POST,
            &format!("/api/v1/namespaces/{name}/secrets"),
            named("one"),
        )
        .await?;
    let binding = json!({ "metadata": { "name": name }, "roleRef": { "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "User", "name": name }] });
    let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings");
    admin.call(Method::POST, &path, binding.to_string()).await?;
    server.as_user(name, "")
}

/// Both tenants are in the priority level `global-default`.
async fn beside_a_flood(
    variant: &str,
    features: Features,
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    let server = start(features).await?;
    let (quiet, loud) = (
        tenant(&server, "quiet").await?,
        tenant(&server, "loud").await?,
    );
    let mut connection = PlainConnection::open(&loud).await?;
    let (method, path, body) = post(
        "loud",
        "configmaps",
        &json!({ "metadata": { "generateName": "c-" }, "data": { "k": "v" } }),
    );
    for _ in 0..100 {
        connection.call(&method, &path, &body).await?;
    }
    let floods: [(&str, Option<Request>); 3] = [
        ("alone", None),
        ("beside a flood of lists", Some(list)),
        ("beside a flood of pod creates", Some(create_pod)),
    ];
    for (what, request) in floods {
        let is_over = Arc::new(AtomicBool::new(false));
        // On a thread of its own, so that the quiet client does not wait for the flood's clients.
        let flooding = request.map(|request| {
            let (loud, is_over) = (loud.clone(), is_over.clone());
            std::thread::spawn(move || flood(&loud, request("loud"), &is_over))
        });
        let latencies = quiet_latencies(&quiet, seconds).await;
        is_over.store(true, Ordering::Relaxed);
        if let Some(flooding) = flooding {
            flooding.join().map_err(|_| "the flood has panicked")??;
        }
        table.add(format!("a quiet tenant {what}, {variant}"), latencies?);
    }
    Ok(())
}

/// Sends the request from many clients without a pause, whatever the responses are.
fn flood(
    server: &Server,
    request: (Method, String, Bytes),
    is_over: &Arc<AtomicBool>,
) -> Result<()> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let mut clients = JoinSet::new();
            for _ in 0..FLOODING_CLIENTS {
                let (mut connection, (method, path, body), is_over) =
                    (server.connect().await?, request.clone(), is_over.clone());
                clients.spawn(async move {
                    while !is_over.load(Ordering::Relaxed) {
                        connection
                            .attempt(method.clone(), &path, "application/json", body.clone())
                            .await?;
                    }
                    Ok::<_, Failure>(())
                });
            }
            clients.join_all().await.into_iter().collect()
        })
}

async fn quiet_latencies(server: &Server, seconds: u64) -> Result<String> {
    let mut connection = PlainConnection::open(server).await?;
    // The flood's clients connect meanwhile.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (end, mut times) = (
        Instant::now() + Duration::from_secs(2 * seconds),
        [Vec::new(), Vec::new()],
    );
    while Instant::now() < end {
        for ((method, path, body), times) in [get("quiet"), create_secret("quiet")]
            .iter()
            .zip(&mut times)
        {
            let begin = Instant::now();
            connection.call(method, path, body).await?;
            times.push(begin.elapsed());
            tokio::time::sleep(QUIET_PAUSE).await;
        }
    }
    let [gets, creates] = times.map(|mut times| {
        let [p50, p99] = [50, 99].map(|percent| milliseconds(percentile(&mut times, percent)));
        format!("p50 {p50:.1} ms, p99 {p99:.1} ms")
    });
    Ok(format!("GET {gets}; create {creates}"))
}
