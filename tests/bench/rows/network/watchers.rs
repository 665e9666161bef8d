//! What the API server works for one change of one endpoint when a hundred watch, as a cluster's
//! nodes do.

use std::time::{Duration, Instant};

use http::Method;
use keelson_harness::{Cluster, Result};
use serde_json::json;

use super::{NAMESPACE, crowd};
use crate::connection::Server;
use crate::load::milliseconds;
use crate::memory::cpu_time;
use crate::plain::{END_OF_HEAD, find, succeeded};
use crate::rows::api::{arrivals, since_epoch};
use crate::table::Table;
use crate::wires::Wires;

const WATCHERS: usize = 100;
const CHANGES: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(30);
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices?watch=true&resourceVersion=";

pub async fn measure(cluster: &Cluster, server: &Server, table: &mut Table) -> Result<()> {
    let from = latest(server).await?;
    let mut wires = Wires::new(WATCHERS + 1)?;
    for _ in 0..WATCHERS {
        let watcher = wires.open(server)?;
        wires.send(watcher, &Method::GET, &format!("{SLICES}{from}"), b"")?;
        wires.succeed(watcher, TIMEOUT)?;
    }
    let writer = wires.open(server)?;
    let name = crowd::name(0);
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices/{name}");
    let mut delays = Vec::new();
    let before = cpu_time(cluster, "apiserver")?;
    for change in 0..CHANGES {
        let mut slice = crowd::slice(0);
        slice["metadata"]["annotations"] = json!({ "sent": since_epoch().as_nanos().to_string() });
        slice["endpoints"][0]["addresses"] = json!([format!("10.244.250.{}", 1 + change % 250)]);
        wires.send(writer, &Method::PUT, &path, slice.to_string().as_bytes())?;
        let until = Instant::now() + TIMEOUT;
        let mut gets_response = false;
        while !gets_response || delays.len() < WATCHERS * (change + 1) {
            if Instant::now() > until {
                let missing = WATCHERS * (change + 1) - delays.len();
                return Err(
                    format!("{missing} of {WATCHERS} watchers were not told of a change").into(),
                );
            }
            wires.wait(until, |id, bytes| {
                if id != writer {
                    return arrivals(bytes, &mut delays);
                }
                if !gets_response && find(bytes, END_OF_HEAD).is_some() {
                    succeeded(bytes)?;
                    gets_response = true;
                }
                Ok(0)
            })?;
        }
    }
    let each = (cpu_time(cluster, "apiserver")? - before) / CHANGES as u32;
    let text = format!("{:.2} ms", milliseconds(each));
    table.add(
        format!("API server's CPU time for one endpoint's change, {WATCHERS} watchers"),
        text,
    );
    Ok(())
}

async fn latest(server: &Server) -> Result<String> {
    let mut connection = server.connect().await?;
    let path = "/apis/discovery.k8s.io/v1/namespaces/kube-node-lease/endpointslices";
    let list = connection
        .call(Method::GET, path, bytes::Bytes::new())
        .await?;
    let list: serde_json::Value = serde_json::from_slice(&list)?;
    Ok(list["metadata"]["resourceVersion"]
        .as_str()
        .ok_or("a list has a resourceVersion")?
        .to_owned())
}
