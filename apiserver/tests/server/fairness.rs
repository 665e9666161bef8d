//! API Priority and Fairness, and the request timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{Cluster, NOBODY, Rest, eventually, write_identity};
use crate::listener::listen;

const GROUP: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Lets `nobody` create ConfigMaps, each of which waits for a webhook that never responds. Returns
/// the count of those that wait.
async fn with_silent_webhook(cluster: &Cluster, admin: &mut Rest) -> Arc<AtomicUsize> {
    let waiting = Arc::new(AtomicUsize::new(0));
    let count = waiting.clone();
    let address = listen(cluster, move |_, _| {
        count.fetch_add(1, Ordering::Relaxed);
        None
    })
    .await;
    let ca = BASE64_STANDARD
        .encode(std::fs::read(cluster.directory.path().join("ca.crt")).expect("a CA"));
    let hook = json!({
        "name": "silent.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "clientConfig": { "url": format!("https://{address}/"), "caBundle": ca },
        "objectSelector": { "matchLabels": { "slow": "true" } },
        "rules": [{ "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"] }],
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    admin
        .create(
            path,
            json!({ "metadata": { "name": "silent" }, "webhooks": [hook] }),
        )
        .await;
    admin
        .grant(
            "nobody",
            json!([{ "apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"] }]),
        )
        .await;
    waiting
}

fn slow_map() -> Value {
    json!({ "metadata": { "generateName": "m-", "labels": { "slow": "true" } } })
}

/// A test beside the table of routes sees to it that these are all.
fn routes_of_the_manual() -> Vec<(Method, String)> {
    let manual = include_str!("../../../docs/tasks/priority-and-fairness.md");
    let rows = manual
        .lines()
        .filter(|row| row.ends_with("| yes |") || row.ends_with("| no |"));
    let routes = rows
        .flat_map(|row| row.split('`').skip(1).step_by(2))
        .map(|route| {
            let (method, path) = route
                .strip_prefix("POST ")
                .map_or((Method::GET, route), |path| (Method::POST, path));
            (method, path.replace('…', ""))
        });
    // Probes are exempt, as upstream.
    let routes: Vec<_> = routes
        .filter(|(_, path)| !["/healthz", "/livez", "/readyz"].contains(&path.as_str()))
        .collect();
    assert!(routes.len() > 20, "{routes:?}");
    routes
}

async fn metric(admin: &mut Rest, series: &str) -> Option<u64> {
    let (_, _, page) = admin.send(Method::GET, "/metrics", &[], "").await;
    let page = String::from_utf8_lossy(&page).into_owned();
    page.lines().find_map(|line| {
        line.strip_prefix("apiserver_flowcontrol_")?
            .strip_prefix(series)?
            .trim()
            .parse()
            .ok()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_behind_a_webhook_stops_neither_leases_nor_another_tenant() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let waiting = with_silent_webhook(&cluster, &mut admin).await;
    write_identity(
        cluster.directory.path(),
        "node",
        "system:node:a",
        "system:nodes",
    );
    write_identity(cluster.directory.path(), "ada", "ada", "");
    admin
        .grant(
            "ada",
            json!([{ "apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"] }]),
        )
        .await;
    let (mut node, mut ada) = (
        cluster.with_certificate("node").await,
        cluster.with_certificate("ada").await,
    );
    let mut flood = JoinSet::new();
    let mut clients = Vec::new();
    for _ in 0..260 {
        clients.push(cluster.rest(NOBODY).await);
    }
    for mut client in clients {
        flood.spawn(async move { client.json(Method::POST, MAPS, slow_map()).await });
    }
    let queued =
        r#"current_inqueue_requests{flow_schema="global-default",priority_level="global-default"}"#;
    eventually("the level is full", async || {
        let is_full =
            metric(&mut admin, queued).await > Some(0) && waiting.load(Ordering::Relaxed) >= 49;
        is_full.then_some(())
    })
    .await;

    let lease = json!({ "metadata": { "name": "a" }, "spec": { "holderIdentity": "a" } });
    node.create(
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
        lease,
    )
    .await;
    ada.create(MAPS, json!({ "metadata": { "name": "quiet" } }))
        .await;
    // Neither had to wait for a seat of the flood's.
    let seats =
        r#"current_executing_seats{flow_schema="global-default",priority_level="global-default"}"#;
    assert!(metric(&mut admin, seats).await >= Some(49));

    flood.shutdown().await;
    eventually(
        "clients that left give back seats and places in queues",
        async || {
            ((
                metric(&mut admin, seats).await,
                metric(&mut admin, queued).await,
            ) == (Some(0), Some(0)))
                .then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_of_ones_own_classifies_limits_and_times_out() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let waiting = with_silent_webhook(&cluster, &mut admin).await;
    let mut nobody = cluster.rest(NOBODY).await;
    let (code, status) = nobody
        .json(Method::POST, &format!("{MAPS}?timeout=300ms"), slow_map())
        .await;
    assert_eq!(
        (code, &status["reason"]),
        (504, &json!("Timeout")),
        "{status}"
    );
    assert_eq!(
        admin
            .json(Method::GET, "/version?timeout=soon", json!(null))
            .await
            .0,
        400
    );

    let rule = json!({
        "subjects": [{ "kind": "User", "user": { "name": "nobody" } }],
        "resourceRules": [{ "verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"], "namespaces": ["*"] }],
        "nonResourceRules": [{ "verbs": ["*"], "nonResourceURLs": ["*"] }],
    });
    let spec = json!({ "priorityLevelConfiguration": { "name": "narrow" }, "rules": [rule] });
    let schema = admin
        .create(
            &format!("{GROUP}/flowschemas"),
            json!({ "metadata": { "name": "narrow" }, "spec": spec }),
        )
        .await;
    let path = format!("{GROUP}/flowschemas/narrow");
    admin
        .once(&path, |schema| {
            schema["status"]["conditions"][0]["reason"] == "NotFound"
        })
        .await;
    let limits = json!({ "nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": { "type": "Reject" } });
    let level = json!({ "metadata": { "name": "narrow" }, "spec": { "type": "Limited", "limited": limits } });
    let level = admin
        .create(&format!("{GROUP}/prioritylevelconfigurations"), level)
        .await;
    admin
        .once(&path, |schema| {
            schema["status"]["conditions"][0]["reason"] == "Found"
        })
        .await;
    eventually("the level acts", async || {
        metric(
            &mut admin,
            r#"nominal_limit_seats{priority_level="narrow"}"#,
        )
        .await
    })
    .await;

    let (before, mut holder) = (waiting.load(Ordering::Relaxed), cluster.rest(NOBODY).await);
    let holder = tokio::spawn(async move { holder.json(Method::POST, MAPS, slow_map()).await });
    let executing = r#"current_executing_requests{flow_schema="narrow",priority_level="narrow"}"#;
    eventually("the seat is taken", async || {
        (waiting.load(Ordering::Relaxed) > before && metric(&mut admin, executing).await == Some(1))
            .then_some(())
    })
    .await;
    let (code, headers, _) = nobody.send(Method::GET, MAPS, &[], "").await;
    assert_eq!(
        (code, headers["retry-after"].as_bytes()),
        (StatusCode::TOO_MANY_REQUESTS, &b"1"[..])
    );
    for (header, object) in [("flowschema", &schema), ("prioritylevel", &level)] {
        assert_eq!(
            headers[format!("x-kubernetes-pf-{header}-uid")]
                .to_str()
                .ok(),
            object["metadata"]["uid"].as_str()
        );
    }
    let rejected = r#"rejected_requests_total{flow_schema="narrow",priority_level="narrow",reason="concurrency-limit"}"#;
    assert_eq!(metric(&mut admin, rejected).await, Some(1));
    for (method, path) in routes_of_the_manual() {
        assert_eq!(
            nobody.send(method, &path, &[], "").await.0,
            StatusCode::TOO_MANY_REQUESTS,
            "{path} takes no seat"
        );
    }
    holder.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_objects_are_kept_unless_a_user_takes_them_over() {
    let (_cluster, mut admin) = Cluster::with_admin().await;
    admin
        .once(&format!("{GROUP}/flowschemas"), |list| {
            list["items"].as_array().is_some_and(|all| all.len() == 11)
        })
        .await;
    let shares = |shares: u32| json!({ "limited": { "nominalConcurrencyShares": shares } });
    let [own, kept] = ["system", "workload-low"]
        .map(|name| format!("{GROUP}/prioritylevelconfigurations/{name}"));
    let annotations = json!({ "annotations": { "apf.kubernetes.io/autoupdate-spec": "false" } });
    assert_eq!(
        admin
            .json(
                Method::PATCH,
                &own,
                json!({ "metadata": annotations, "spec": shares(7) })
            )
            .await
            .0,
        200
    );
    assert_eq!(
        admin
            .json(Method::PATCH, &kept, json!({ "spec": shares(7) }))
            .await
            .0,
        200
    );
    admin
        .once(&kept, |level| {
            level["spec"]["limited"]["nominalConcurrencyShares"] == 100
        })
        .await;
    assert_eq!(
        admin.json(Method::GET, &own, Value::Null).await.1["spec"]["limited"]["nominalConcurrencyShares"],
        7
    );

    let catch_all = format!("{GROUP}/flowschemas/catch-all");
    let (code, status) = admin
        .json(
            Method::PATCH,
            &catch_all,
            json!({ "spec": { "matchingPrecedence": 5 } }),
        )
        .await;
    assert!(
        code == 422
            && status
                .to_string()
                .contains("spec of 'catch-all' must equal the fixed value"),
        "{status}"
    );
    assert_eq!(
        admin.json(Method::DELETE, &catch_all, Value::Null).await.0,
        200
    );
    admin
        .once(&catch_all, |schema| {
            schema["spec"]["matchingPrecedence"] == 10_000
        })
        .await;
}
