//! Many objects, written side by side.

use std::ops::Range;

use bytes::Bytes;
use http::Method;
use keelson_harness::{Failure, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::connection::{Connection, Server};

const WRITERS: usize = 32;

/// Each with its path.
pub enum Write {
    Create(String, Value),
    Patch(String, Value),
    Delete(String),
}

impl Write {
    pub async fn send(self, connection: &mut Connection) -> Result<()> {
        let (method, path, kind, body) = match self {
            Write::Create(path, body) => (
                Method::POST,
                path,
                "application/json",
                body.to_string().into(),
            ),
            Write::Patch(path, body) => (
                Method::PATCH,
                path,
                "application/merge-patch+json",
                body.to_string().into(),
            ),
            Write::Delete(path) => (Method::DELETE, path, "application/json", Bytes::new()),
        };
        match connection.attempt(method, &path, kind, body).await? {
            (200..300, _) => Ok(()),
            (code, body) => {
                Err(format!("{path}: {code} {}", String::from_utf8_lossy(&body)).into())
            }
        }
    }
}

/// Sends the writes of each number, those of one in their order.
pub async fn write(
    server: &Server,
    numbers: Range<usize>,
    writes: impl Fn(usize) -> Vec<Write> + Clone + Send + 'static,
) -> Result<()> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut connection = server.connect().await?;
        let writes = numbers
            .clone()
            .skip(writer)
            .step_by(WRITERS)
            .flat_map(writes.clone());
        writers.spawn(async move {
            for write in writes {
                write.send(&mut connection).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

pub fn pods(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods")
}

/// For a played node, on which nothing has to end when it is deleted.
pub fn pod(name: &str, app: &str, cpu: &str) -> Value {
    let container = json!({ "name": "c", "image": "none", "resources": { "requests": { "cpu": cpu, "memory": "500Mi" } } });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": app } },
        "spec": { "nodeSelector": { "played": "true" }, "terminationGracePeriodSeconds": 0, "containers": [container] } })
}
