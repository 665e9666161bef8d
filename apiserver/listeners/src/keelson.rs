//! Keelson's own API below `/keelson/v1/`. Its requests have passed the gate like any other, which lets every authenticated user in:
//! the handlers authorize each object that they read, through [`Caller`].

use std::sync::Arc;

use actix_web::{HttpRequest, HttpResponse, http::Method, web};
use keelson_objects::status::StatusError;

use super::{body, gate::Gate, pages::not_found};
use crate::caller::Parameters;
use crate::caller::{Caller, PREFIX};
use crate::explain;
use crate::user::User;

pub(super) async fn respond(
    gate: &Gate,
    user: &Arc<User>,
    http: &HttpRequest,
    payload: &mut Option<web::Payload>,
) -> Result<HttpResponse, StatusError> {
    let caller = Caller { cluster: gate.pipeline.cluster(), user: user.clone() };
    // Who has just changed an object or a role asks about the result.
    caller.cluster.caught_up().await?;
    let parameters = Parameters::parse(http.query_string());
    match (http.method(), http.path().strip_prefix(PREFIX).unwrap_or_default()) {
        (&Method::GET, "trace") => json(&explain::trace(&caller, &gate.explain, &parameters).await?),
        (&Method::GET, "trace/spans") => json(&explain::spans(&caller, &gate.explain, &parameters).await?),
        (&Method::GET, "why") => json(&explain::why(caller, &gate.explain, &gate.runtime, parameters).await?),
        (&Method::POST, "plan") => {
            let payload = payload.as_mut().ok_or_else(|| StatusError::internal("the body was taken"))?;
            let body = body::read(payload, None).await?;
            json(&explain::plan(caller, &gate.explain, &gate.runtime, body).await?)
        }
        (_, route) if route.starts_with("history") => super::history::respond(gate, &caller, http, &parameters).await,
        (&Method::GET, "servers") => json(&crate::control_plane::describe(&caller).await?),
        _ => Ok(not_found()),
    }
}

pub(super) fn json(value: &impl serde::Serialize) -> Result<HttpResponse, StatusError> {
    let body = serde_json::to_vec(value).map_err(StatusError::internal)?;
    Ok(HttpResponse::Ok().content_type("application/json").body(body))
}
