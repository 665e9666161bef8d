//! The routes below `/keelson/v1/history`.

use std::sync::Arc;

use actix_web::{HttpRequest, HttpResponse, http::Method};
use keelson_objects::status::StatusError;

use super::{gate::Gate, keelson::json, pages::not_found};
use crate::caller::Parameters;
use crate::caller::{Caller, PREFIX};
use apiserver_history::{History, changes, deleted, forget, past, peers};

pub(super) fn of(gate: &Gate) -> Result<&Arc<History>, StatusError> {
    let advice = "it needs --history-dir, and a --history-max-age above 0";
    gate.history.as_ref().ok_or_else(|| StatusError::bad_request(format!("this API server keeps no history: {advice}")))
}

pub(super) async fn respond(
    gate: &Gate,
    caller: &Caller,
    http: &HttpRequest,
    parameters: &Parameters,
) -> Result<HttpResponse, StatusError> {
    let (history, cluster) = (of(gate)?, &caller.cluster);
    match (http.method(), http.path().strip_prefix(PREFIX).unwrap_or_default()) {
        (&Method::GET, "history") => json(&changes::list(history, caller, parameters).await?),
        (&Method::GET, "history/moment") => {
            json(&past::Past::at(history, cluster, parameters.get("at")).await?.describe())
        }
        (&Method::GET, "history/object") => json(&deleted::revision(history, caller, parameters).await?),
        (&Method::GET, "history/deleted") => json(&deleted::last(history, caller, parameters).await?),
        (&Method::POST, "history/forget") => json(&forget::request(history, caller, parameters).await?),
        (&Method::GET, "history/files") => json(&peers::list(history, cluster, &caller.user).await?),
        (&Method::GET, route) if let Some(start) = route.strip_prefix("history/files/") => {
            Ok(HttpResponse::Ok().streaming(peers::file(history, &caller.user, start)?))
        }
        _ => Ok(not_found()),
    }
}
