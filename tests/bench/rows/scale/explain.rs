//! `keelson why` and `keelson plan drain` on a large cluster, as the API server serves them.

use std::time::{Duration, Instant};

use http::Method;
use keelson_harness::Result;
use serde_json::{Value, json};

use super::nodes::{self, Nodes};
use super::{AT_REST, namespace};
use crate::connection::{Connection, Server};
use crate::crowd::{self, Write};
use crate::load::{milliseconds, percentile};
use crate::table::Table;
use crate::watch::Watch;

const NAMESPACE: &str = "bench-explain";
const PODS_OF_A_NODE: usize = 10;
const REPLICAS: usize = 50;
const TIMES: usize = 5;

fn deployment(name: &str, replicas: usize, cpu: &str) -> Write {
    let (pod, labels) = (crowd::pod(name, name, cpu), json!({ "app": name }));
    let spec = json!({ "replicas": replicas, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod["spec"] } });
    Write::Create(
        format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments"),
        json!({ "metadata": { "name": name }, "spec": spec }),
    )
}

pub async fn explain(server: &Server, count: usize, table: &mut Table) -> Result<()> {
    let _nodes = Nodes::start(server, 0..count).await?;
    namespace(server, NAMESPACE).await?;
    let deployments = (count * PODS_OF_A_NODE).div_ceil(REPLICAS);
    let mut watch = Watch::from_now(server, &crowd::pods(NAMESPACE)).await?;
    let creating = crowd::write(server, 0..deployments, |number| {
        vec![deployment(&format!("app-{number}"), REPLICAS, "100m")]
    });
    tokio::try_join!(
        creating,
        watch.until(deployments * REPLICAS, |pod| pod["spec"]["nodeName"]
            .is_string())
    )?;
    drop(watch);
    let mut connection = server.connect().await?;
    let listed: Value = serde_json::from_slice(
        &connection
            .call(Method::GET, &crowd::pods(NAMESPACE), "")
            .await?,
    )?;
    let names = listed["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|pod| pod["metadata"]["name"].as_str());
    let names: std::sync::Arc<[String]> = names.map(str::to_owned).collect();
    let (pods, node) = (names.len(), listed["items"][0]["spec"]["nodeName"].clone());
    drop(listed);
    crowd::write(server, 0..pods, move |number| {
        vec![nodes::report(NAMESPACE, &names[number], "Running")]
    })
    .await?;
    deployment("too-large", 1, "100")
        .send(&mut connection)
        .await?;
    // Let the watchers of the pods catch up first.
    tokio::time::sleep(AT_REST).await;

    let stuck = format!(
        "/keelson/v1/why?group=apps&resource=deployments&namespace={NAMESPACE}&name=too-large"
    );
    let drain = json!({ "action": "drain", "node": node }).to_string();
    for (what, path, body, expected) in [
        ("keelson why", "/keelson/v1/why", "", "Insufficient cpu"),
        (
            "keelson why for a pod that fits no node",
            &stuck,
            "",
            "is free",
        ),
        (
            "keelson plan drain",
            "/keelson/v1/plan",
            &drain,
            "PodStarts",
        ),
    ] {
        let median = median(&mut connection, path, body, expected).await?;
        table.add(
            format!("{what}, {pods} pods on {count} nodes"),
            format!("{:.0} ms", milliseconds(median)),
        );
    }
    Ok(())
}

async fn median(
    connection: &mut Connection,
    path: &str,
    body: &str,
    expected: &str,
) -> Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..TIMES {
        let began = Instant::now();
        let report = connection
            .call(
                if body.is_empty() {
                    Method::GET
                } else {
                    Method::POST
                },
                path,
                body.to_owned(),
            )
            .await?;
        times.push(began.elapsed());
        let report = String::from_utf8_lossy(&report);
        if !report.contains(expected) {
            return Err(format!("{path} does not say {expected:?}: {report}").into());
        }
    }
    Ok(percentile(&mut times, 50))
}
