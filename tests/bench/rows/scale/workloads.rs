//! What controllers, scheduler and API server take for a workload whose pods take no time.

use std::time::Instant;

use keelson_harness::Result;
use serde_json::{Value, json};

use super::super::api::namespace;
use super::nodes;
use crate::connection::Server;
use crate::crowd::{self, Write};
use crate::table::Table;
use crate::watch::Watch;

const PARALLEL: usize = 200;
const REPLICAS: usize = 100;

pub async fn measure(server: &Server, completions: usize, table: &mut Table) -> Result<()> {
    let labels = json!({ "app": "work" });
    let mut template =
        json!({ "metadata": { "labels": labels }, "spec": crowd::pod("", "", "1m")["spec"] });
    let spec = json!({ "replicas": REPLICAS, "selector": { "matchLabels": labels }, "template": template });
    let time = run(server, ("apps/v1", "StatefulSet"), spec, "Running", |set| {
        set["status"]["readyReplicas"] == REPLICAS
    })
    .await?;
    table.add(
        format!("a StatefulSet of {REPLICAS}, one after another"),
        time,
    );
    template["spec"]["restartPolicy"] = "Never".into();
    let spec = json!({ "completions": completions, "parallelism": PARALLEL, "template": template });
    let time = run(server, ("batch/v1", "Job"), spec, "Succeeded", |job| {
        job["status"]["completionTime"].is_string()
    })
    .await?;
    table.add(
        format!("a Job of {completions} pods, {PARALLEL} at a time"),
        time,
    );
    Ok(())
}

/// Makes the workload, reports each of its pods in `phase` once it is bound, and says how long it
/// took.
async fn run(
    server: &Server,
    (version, kind): (&str, &str),
    spec: Value,
    phase: &str,
    is_done: fn(&Value) -> bool,
) -> Result<String> {
    let name = format!("bench-{}", kind.to_lowercase());
    let mut connection = namespace(server, &name).await?;
    let path = format!("/apis/{version}/namespaces/{name}/{}s", kind.to_lowercase());
    let mut workloads = Watch::from_now(server, &path).await?;
    let mut pods = Watch::from_now(server, &crowd::pods(&name)).await?;
    let begin = Instant::now();
    let workload = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "work" }, "spec": spec });
    Write::Create(path, workload).send(&mut connection).await?;
    let mut done = std::pin::pin!(workloads.until(1, is_done));
    loop {
        let pod = tokio::select! {
            done = &mut done => return done.map(|()| format!("{:.1} s", begin.elapsed().as_secs_f64())),
            event = pods.next() => event?["object"].take(),
        };
        if pod["spec"]["nodeName"].is_string() && pod["status"]["phase"] == "Pending" {
            nodes::report(
                &name,
                pod["metadata"]["name"].as_str().unwrap_or_default(),
                phase,
            )
            .send(&mut connection)
            .await?;
        }
    }
}
