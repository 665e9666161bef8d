//! `GET /keelson/v1/machines`: passes an administrator's query about machines to this server's supervisor, which can reach them.

use std::path::PathBuf;

use keelson_objects::status::StatusError;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::caller::{Caller, Parameters};
use crate::request_info::RequestInfo;

/// The supervisor listens beside the socket that it gives this process for its liveness.
const SOCKET: &str = "supervisor.query";
const MAX_RESPONSE_BYTES: u64 = 64 << 20;

pub(crate) async fn query(caller: &Caller, parameters: &Parameters) -> Result<Value, StatusError> {
    // Logs and configuration tell of all tenants, so no narrower right is enough.
    caller.require(RequestInfo { verb: "*", group: "*", resource: "*", ..RequestInfo::default() }).await?;
    let query: Value = serde_json::from_str(parameters.get("query"))
        .map_err(|error| StatusError::bad_request(format!("the parameter query is not JSON: {error}")))?;
    let response =
        ask_supervisor(&query).await.unwrap_or_else(|error| Err(format!("cannot ask the supervisor: {error}")));
    response.map_err(StatusError::service_unavailable)
}

async fn ask_supervisor(query: &Value) -> std::io::Result<Result<Value, String>> {
    let liveness = std::env::var_os(keelson_process::liveness::SOCKET).map(PathBuf::from);
    let liveness = liveness.ok_or_else(|| std::io::Error::other("keelson has not started this API server"))?;
    let mut stream = UnixStream::connect(liveness.with_file_name(SOCKET)).await?;
    stream.write_all(format!("{query}\n").as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
    Ok(serde_json::from_slice(&response)?)
}
