//! A watch of a collection, as whole objects.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use keelson_harness::Result;
use serde_json::Value;

use crate::connection::{Connection, Server};

/// Without any event for so long, what is waited for will not come.
const SILENCE: Duration = Duration::from_secs(60);

pub struct Watch {
    _connection: Connection,
    body: Incoming,
    pending: Vec<u8>,
}

impl Watch {
    /// Watches from this moment on.
    pub async fn from_now(server: &Server, path: &str) -> Result<Self> {
        let mut connection = server.connect().await?;
        let list: Value =
            serde_json::from_slice(&connection.call(Method::GET, path, Bytes::new()).await?)?;
        let from = list["metadata"]["resourceVersion"]
            .as_str()
            .ok_or("a list has a resourceVersion")?
            .to_owned();
        Self::from(server, path, &from).await
    }

    pub async fn from(server: &Server, path: &str, resource_version: &str) -> Result<Self> {
        let mut connection = server.connect().await?;
        let path = format!("{path}?watch=true&resourceVersion={resource_version}");
        let body = connection
            .open(Method::GET, &path, "application/json", Bytes::new())
            .await?
            .into_body();
        Ok(Self {
            _connection: connection,
            body,
            pending: Vec::new(),
        })
    }

    /// Until so many objects were seen as they are wanted.
    pub async fn until(&mut self, count: usize, is_wanted: fn(&Value) -> bool) -> Result<()> {
        let mut seen = HashSet::new();
        while seen.len() < count {
            let event = tokio::time::timeout(SILENCE, self.next()).await;
            let object = &event.map_err(|_| {
                format!("nothing happens after {} objects of {count}", seen.len())
            })??["object"];
            if is_wanted(object) {
                seen.insert(object["metadata"]["name"].to_string());
            }
        }
        Ok(())
    }

    /// The next event: `type` and `object`.
    pub async fn next(&mut self) -> Result<Value> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let rest = self.pending.split_off(end + 1);
                return Ok(serde_json::from_slice(&std::mem::replace(
                    &mut self.pending,
                    rest,
                ))?);
            }
            let frame = self.body.frame().await.ok_or("the watch ended early")??;
            self.pending
                .extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }
}
