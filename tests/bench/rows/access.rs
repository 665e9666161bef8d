//! What owners of fields and roles cost: an apply beside a merge patch, and a decision among few
//! and many bindings.

use std::time::{Duration, Instant};

use http::Method;
use keelson_harness::{Failure, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::api::namespace;
use crate::connection::{Connection, Server};
use crate::load::{milliseconds, percentile};
use crate::table::Table;

const HOME: &str = "bench-access";
const JSON: &str = "application/json";
/// Requests that are timed for each row, one after the other.
const ROUNDS: usize = 300;
const BINDINGS: usize = 10_000;
const FILLERS: usize = 32;

pub async fn measure(server: &Server, table: &mut Table) -> Result<()> {
    let mut connection = namespace(server, HOME).await?;
    changes(&mut connection, table).await?;
    bind(&mut connection, 0).await?;
    decisions(&mut connection, "1 role binding", table).await?;
    let mut fillers = JoinSet::new();
    for filler in 1..=FILLERS {
        let mut connection = server.connect().await?;
        fillers.spawn(async move {
            for number in (filler..BINDINGS).step_by(FILLERS) {
                bind(&mut connection, number).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    fillers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    decisions(&mut connection, "10,000 role bindings", table).await?;
    let mut times = Vec::new();
    for number in BINDINGS..BINDINGS + 10 {
        bind(&mut connection, number).await?;
        times.push(decide(&mut connection).await?);
    }
    table.add(
        "the first one after a binding has changed",
        median(&mut times),
    );
    connection
        .call(Method::DELETE, &format!("/api/v1/namespaces/{HOME}"), "")
        .await
        .map(drop)
}

/// Both change one label, in turns. The Deployments are paused, so that no controller has anything
/// to write.
async fn changes(connection: &mut Connection, table: &mut Table) -> Result<()> {
    let path = |name: &str| {
        format!("/apis/apps/v1/namespaces/{HOME}/deployments/{name}?fieldManager=bench")
    };
    let (apply, merge) = (
        "application/apply-patch+yaml",
        "application/merge-patch+json",
    );
    timed(
        connection,
        Method::PATCH,
        &path("patched"),
        apply,
        deployment("patched", 0),
    )
    .await?;
    let (mut applied, mut patched) = (Vec::new(), Vec::new());
    for round in 1..=ROUNDS {
        applied.push(
            timed(
                connection,
                Method::PATCH,
                &path("applied"),
                apply,
                deployment("applied", round),
            )
            .await?,
        );
        let patch = json!({ "metadata": { "labels": { "round": round.to_string() } } });
        patched.push(timed(connection, Method::PATCH, &path("patched"), merge, patch).await?);
    }
    table.add("server-side apply of a Deployment", median(&mut applied));
    table.add("the same change as a merge patch", median(&mut patched));
    Ok(())
}

fn deployment(name: &str, round: usize) -> Value {
    let container = json!({ "name": "web", "image": "web:1", "ports": [{ "containerPort": 80 }],
        "env": [{ "name": "MODE", "value": "bench" }], "resources": { "requests": { "cpu": "10m", "memory": "16Mi" } } });
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name, "labels": { "round": round.to_string() } },
        "spec": { "paused": true, "selector": { "matchLabels": { "app": name } },
            "template": { "metadata": { "labels": { "app": name } }, "spec": { "containers": [container] } } } })
}

async fn bind(connection: &mut Connection, number: usize) -> Result<()> {
    let name = format!("user-{number}");
    let binding = json!({ "metadata": { "name": name }, "roleRef": { "kind": "ClusterRole", "name": "view" },
        "subjects": [{ "kind": "User", "name": name }] });
    let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{HOME}/rolebindings");
    connection
        .call(Method::POST, &path, binding.to_string())
        .await
        .map(drop)
}

async fn decisions(connection: &mut Connection, among: &str, table: &mut Table) -> Result<()> {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        times.push(decide(connection).await?);
    }
    table.add(
        format!("a SubjectAccessReview, {among}"),
        median(&mut times),
    );
    Ok(())
}

async fn decide(connection: &mut Connection) -> Result<Duration> {
    let asked = json!({ "namespace": HOME, "verb": "get", "resource": "pods" });
    let review = json!({ "spec": { "user": "user-0", "groups": ["system:authenticated"], "resourceAttributes": asked } });
    timed(
        connection,
        Method::POST,
        "/apis/authorization.k8s.io/v1/subjectaccessreviews",
        JSON,
        review,
    )
    .await
}

async fn timed(
    connection: &mut Connection,
    method: Method,
    path: &str,
    content_type: &str,
    body: Value,
) -> Result<Duration> {
    let (body, start) = (body.to_string(), Instant::now());
    match connection.attempt(method, path, content_type, body).await? {
        (..300, _) => Ok(start.elapsed()),
        (code, response) => {
            Err(format!("{path}: {code} {}", String::from_utf8_lossy(&response)).into())
        }
    }
}

fn median(times: &mut [Duration]) -> String {
    format!("median {:.2} ms", milliseconds(percentile(times, 50)))
}
