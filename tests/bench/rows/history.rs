//! What the history costs a write and the disk, and how long its queries take. On an API server
//! without a cluster.

use std::time::Instant;

use http::Method;
use keelson_harness::{Failure, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::api::namespace;
use crate::connection::{Connection, Server};
use crate::load::{closed_loop, milliseconds, percentile};
use crate::standalone::Standalone;
use crate::table::Table;

const HOME: &str = "/api/v1/namespaces/bench";
/// For each second of `--secs`. The default makes 300,000, which is a week of one revision every
/// two seconds.
const REVISIONS: u64 = 50_000;
/// It is created, bound, starts, gets ready, and is deleted.
const REVISIONS_OF_A_POD: u64 = 5;
const LIVING_PODS: u64 = 1000;
const WRITERS: u64 = 20;

async fn start(has_history: bool) -> Result<(Standalone, Server, Connection)> {
    let flags = |directory: &std::path::Path| {
        Ok(Vec::from_iter(has_history.then(|| {
            format!("--history-dir={}/history", directory.display())
        })))
    };
    let standalone = Standalone::start(flags).await?;
    let server = standalone.as_user("admin", "system:masters")?;
    let connection = namespace(&server, "bench").await?;
    Ok((standalone, server, connection))
}

pub async fn measure(seconds: u64, table: &mut Table) -> Result<()> {
    for clients in [1, 64] {
        // The two variants alternate, so that a change of the machine's load affects both.
        let mut rates = [0.0; 2];
        for has_history in [false, true, true, false] {
            let (_running, server, _) = start(has_history).await?;
            let create = |client, count| {
                let object = json!({ "metadata": { "name": format!("c-{client}-{count}") }, "data": { "k": "v".repeat(64) } });
                (
                    Method::POST,
                    format!("{HOME}/configmaps"),
                    object.to_string().into(),
                )
            };
            rates[usize::from(has_history)] += closed_loop(&server, clients, seconds, create)
                .await?
                .per_second
                / 2.0;
        }
        let [without, with] = rates;
        let result = format!(
            "{with:.0}/s, and {without:.0}/s without: {:.1} % less",
            100.0 * (1.0 - with / without)
        );
        table.add(
            format!("create ConfigMaps with the history, {clients} client(s)"),
            result,
        );
    }

    let (_running, server, mut connection) = start(true).await?;
    let pods = seconds * REVISIONS / REVISIONS_OF_A_POD;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut connection = server.connect().await?;
        writers.spawn(async move {
            for number in (writer..pods).step_by(WRITERS as usize) {
                live(&mut connection, number).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    writers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    let pod = connection
        .call(Method::GET, &format!("{HOME}/pods/{}", name(pods - 1)), "")
        .await?;
    let moment: Value = serde_json::from_slice(
        &connection
            .call(
                Method::GET,
                &format!("/keelson/v1/history/moment?at={}", jiff::Timestamp::now()),
                "",
            )
            .await?,
    )?;
    let metrics = String::from_utf8(connection.call(Method::GET, "/metrics", "").await?.into())?;
    let metric = |name: &str| {
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
            .unwrap_or_default()
    };
    let (bytes, revisions) = (
        metric("keelson_apiserver_history_size_bytes"),
        metric("keelson_apiserver_history_revisions_total"),
    );
    let result = format!(
        "{:.0} bytes; {:.0} MB for {revisions} revisions",
        bytes / revisions,
        bytes / 1e6
    );
    table.add(
        format!("a revision of a pod of {} bytes, on disk", pod.len()),
        result,
    );
    let middle = moment["revision"].as_u64().unwrap_or_default() / 2;
    for (what, path) in [
        (
            "`at`: a list of 1,000 pods in the middle of that history",
            format!("at/{middle}{HOME}/pods"),
        ),
        (
            "`history` of one pod in it",
            format!(
                "history?resource=pods&namespace=bench&name={}",
                name(pods / 2)
            ),
        ),
        (
            "`history --since`: its last 200 changes",
            "history?".to_owned(),
        ),
    ] {
        let mut times = Vec::new();
        for _ in 0..5 {
            let start = Instant::now();
            connection
                .call(Method::GET, &format!("/keelson/v1/{path}"), "")
                .await?;
            times.push(start.elapsed());
        }
        table.add(
            what,
            format!("median {:.0} ms", milliseconds(percentile(&mut times, 50))),
        );
    }
    Ok(())
}

fn name(number: u64) -> String {
    format!(
        "app-{}-{:08x}",
        number % 50,
        (number as u32).wrapping_mul(2_654_435_761)
    )
}

/// The writes of a pod's start, and the deletion of an earlier one.
async fn live(connection: &mut Connection, number: u64) -> Result<()> {
    let (path, app) = (
        format!("{HOME}/pods/{}", name(number)),
        format!("app-{}", number % 50),
    );
    let container = json!({ "name": app, "image": format!("registry.example/{app}:1"), "ports": [{ "containerPort": 8080 }],
        "env": [{ "name": "MODE", "value": "bench" }], "resources": { "requests": { "cpu": "10m", "memory": "16Mi" } } });
    let pod = json!({ "metadata": { "name": name(number), "labels": { "app": app } }, "spec": { "containers": [container] } });
    connection
        .call(Method::POST, &format!("{HOME}/pods"), pod.to_string())
        .await?;
    let binding = json!({ "metadata": { "name": name(number) }, "target": { "name": format!("node-{}", number % 97) } });
    connection
        .call(
            Method::POST,
            &format!("{path}/binding"),
            binding.to_string(),
        )
        .await?;
    let id: String = rand::random::<[u64; 4]>()
        .iter()
        .map(|part| format!("{part:016x}"))
        .collect();
    let status_path = format!("{path}/status");
    for ready in ["False", "True"] {
        let now = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
        let conditions = [
            "PodReadyToStartContainers",
            "Initialized",
            "Ready",
            "ContainersReady",
            "PodScheduled",
        ]
        .map(|condition| json!({ "type": condition, "status": ready, "lastTransitionTime": now }));
        let container = json!({ "name": app, "image": container["image"], "imageID": "", "containerID": format!("containerd://{id}"),
            "ready": ready == "True", "restartCount": 0, "state": { "running": { "startedAt": now } } });
        let address = format!("10.244.{}.{}", number % 97, 2 + number % 250);
        let status = json!({ "status": { "phase": "Running", "podIP": address, "startTime": now, "conditions": conditions, "containerStatuses": [container] } });
        let patched = connection.attempt(
            Method::PATCH,
            &status_path,
            "application/merge-patch+json",
            status.to_string(),
        );
        if let (code @ 300.., body) = patched.await? {
            return Err(format!("{path}: {code} {}", String::from_utf8_lossy(&body)).into());
        }
    }
    if let Some(earlier) = number.checked_sub(LIVING_PODS) {
        connection
            .call(
                Method::DELETE,
                &format!("{HOME}/pods/{}?gracePeriodSeconds=0", name(earlier)),
                "",
            )
            .await?;
    }
    Ok(())
}
