//! `GET /keelson/v1/machines`: passes an administrator's query about machines to this server's
//! supervisor, which can reach them.

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_explain::ask_supervisor;
use keelson_objects::status::StatusError;
use serde_json::Value;

pub(crate) async fn query(caller: &Caller, parameters: &Parameters) -> Result<Value, StatusError> {
    // Logs and configuration tell of all tenants, so no narrower right is enough.
    caller
        .require(RequestInfo {
            verb: "*",
            group: "*",
            resource: "*",
            ..RequestInfo::default()
        })
        .await?;
    let query: Value = serde_json::from_str(parameters.get("query")).map_err(|error| {
        StatusError::bad_request(format!("the parameter query is not JSON: {error}"))
    })?;
    let response = ask_supervisor(&query)
        .await
        .unwrap_or_else(|error| Err(format!("cannot ask the supervisor: {error}")));
    response.map_err(StatusError::service_unavailable)
}
