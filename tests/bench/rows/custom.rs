//! Custom kinds: many large definitions, many objects, and what a CEL rule costs. With `--secs 1`
//! the crowds are a fiftieth, for a try.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use keelson_harness::{Cluster, Failure, Result};
use serde_json::{Value, json};

use crate::connection::{Connection, Server};
use crate::load::{closed_loop, milliseconds, percentile};
use crate::memory::megabytes;
use crate::plain::find;
use crate::table::Table;
use crate::watch::Watch;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const GROUP: &str = "bench.example.com";

fn crowd(full: usize, seconds: u64) -> usize {
    if seconds == 1 { full / 50 } else { full }
}

/// Comes back when discovery has the kind, with the path of its objects.
async fn define(
    connection: &mut Connection,
    group: &str,
    kind: &str,
    spec: &Value,
) -> Result<String> {
    let plural = format!("{}s", kind.to_lowercase());
    let definition = json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": {
        "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}],
    }});
    connection
        .call(Method::POST, DEFINITIONS, definition.to_string())
        .await?;
    let root = format!("/apis/{group}/v1");
    while find(
        &connection
            .attempt(Method::GET, &root, "application/json", "")
            .await?
            .1,
        plural.as_bytes(),
    )
    .is_none()
    {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(format!("{root}/namespaces/default/{plural}"))
}

fn memory(cluster: &Cluster) -> Result<String> {
    let of = |process| megabytes(cluster, &[process]);
    Ok(format!(
        "API server {:.0} MB, store {:.0} MB, controllers {:.0} MB",
        of("apiserver")?,
        of("raftstore")?,
        of("controllers")?
    ))
}

fn median(times: &mut [Duration]) -> String {
    format!("median {:.1} ms", milliseconds(percentile(times, 50)))
}

/// As those of Crossplane's providers: some hundred described fields, ten kinds in a group.
pub async fn definitions(
    cluster: &Cluster,
    server: &Server,
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    let object_of = |count: usize, each: Value| {
        let properties =
            Value::from_iter((0..count).map(|index| (format!("field{index}"), each.clone())));
        json!({"type": "object", "properties": properties})
    };
    let spec = object_of(
        15,
        object_of(
            20,
            json!({"type": "string", "description": "What the field is for. ".repeat(7)}),
        ),
    );
    let (count, mut connection, mut times) =
        (crowd(500, seconds), server.connect().await?, Vec::new());
    for index in 0..count {
        let start = Instant::now();
        define(
            &mut connection,
            &format!("g{}.{GROUP}", index / 10),
            &format!("Large{index}"),
            &spec,
        )
        .await?;
        times.push(start.elapsed());
    }
    let text = format!(
        "{}, at most {:.0} ms",
        median(&mut times),
        milliseconds(percentile(&mut times, 100))
    );
    table.add(
        format!(
            "{count} CustomResourceDefinitions of {} kB, each from POST to discovery",
            spec.to_string().len() / 1000
        ),
        text,
    );
    let (kubectl, cache) = (cluster.kubectl()?, tempfile::tempdir()?);
    for state in ["empty", "filled"] {
        let start = Instant::now();
        kubectl.run(&format!(
            "get large0s --cache-dir={}",
            cache.path().display()
        ))?;
        table.add(
            format!("kubectl get among them, its cache {state}"),
            format!("{:.0} ms", milliseconds(start.elapsed())),
        );
    }
    table.add("memory with them", memory(cluster)?);
    Ok(())
}

fn small_spec() -> Value {
    json!({"type": "object", "properties": {"least": {"type": "integer"}, "most": {"type": "integer"}}})
}

fn object(name: &str) -> Bytes {
    json!({"metadata": {"name": name}, "spec": {"least": 1, "most": 3}})
        .to_string()
        .into()
}

pub async fn objects(
    cluster: &Cluster,
    server: &Server,
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    const CLIENTS: usize = 64;
    let (count, mut connection) = (crowd(100_000, seconds), server.connect().await?);
    let path = define(&mut connection, GROUP, "Grain", &small_spec()).await?;
    let (start, mut fillers) = (Instant::now(), Vec::new());
    for first in 0..CLIENTS {
        let (mut connection, path) = (server.connect().await?, path.clone());
        fillers.push(tokio::spawn(async move {
            for index in (first..count).step_by(CLIENTS) {
                connection
                    .call(Method::POST, &path, object(&format!("o{index}")))
                    .await?;
            }
            Ok::<_, Failure>(())
        }));
    }
    for filler in fillers {
        filler.await??;
    }
    let rate = count as f64 / start.elapsed().as_secs_f64();
    table.add(
        format!("create {count} custom objects, {CLIENTS} clients"),
        format!("{rate:.0}/s"),
    );
    table.add("memory with them", memory(cluster)?);

    let (mut times, mut bytes) = (Vec::new(), 0);
    for _ in 0..5 {
        let start = Instant::now();
        bytes = connection.call(Method::GET, &path, "").await?.len();
        times.push(start.elapsed());
    }
    table.add(
        "LIST of them",
        format!("{} ({:.1} MB)", median(&mut times), bytes as f64 / 1e6),
    );
    table.add(
        "a watch, until it has sent them all",
        format!(
            "{:.0} ms",
            milliseconds(initial(server, &path, count).await?)
        ),
    );

    let (mut watch, mut times) = (Watch::from_now(server, &path).await?, Vec::new());
    for index in 0..100 {
        let start = Instant::now();
        connection
            .call(Method::POST, &path, object(&format!("late{index}")))
            .await?;
        watch.next().await?;
        times.push(start.elapsed());
    }
    table.add("one more, from POST to its watcher", median(&mut times));
    Ok(())
}

async fn initial(server: &Server, path: &str, count: usize) -> Result<Duration> {
    let (mut connection, start, mut lines) = (server.connect().await?, Instant::now(), 0);
    let mut body = connection
        .open(
            Method::GET,
            &format!("{path}?watch=true"),
            "application/json",
            "",
        )
        .await?
        .into_body();
    while lines < count {
        let piece = body
            .frame()
            .await
            .ok_or("the watch ended early")??
            .into_data()
            .unwrap_or_default();
        lines += piece.iter().filter(|byte| **byte == b'\n').count();
    }
    Ok(start.elapsed())
}

pub async fn rules(server: &Server, seconds: u64, table: &mut Table) -> Result<()> {
    let mut connection = server.connect().await?;
    // One rule drowns in the noise; a hundred show what it costs.
    for count in [0, 1, 100] {
        let mut spec = small_spec();
        spec["x-kubernetes-validations"] = (0..count)
            .map(|more| json!({"rule": format!("self.least <= self.most + {more}")}))
            .collect();
        let path = define(&mut connection, GROUP, &format!("Ruled{count}"), &spec).await?;
        let create = move |client, index| {
            (
                Method::POST,
                path.clone(),
                object(&format!("o{client}-{index}")),
            )
        };
        let load = closed_loop(server, 64, seconds, create).await?;
        table.add(
            format!("create custom objects with {count} CEL rule(s), 64 clients"),
            load.text(),
        );
    }
    Ok(())
}
